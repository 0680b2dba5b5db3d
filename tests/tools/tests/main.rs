//! The tests of this package. They are one program, because each further one would compile the library again.

mod clusters;
mod lanes;
mod programs;
mod scenarios;
mod world;
