//! The scripts that need no moves. Some of them also run in the modes with moves.

mod corruption;
mod endings;
mod faults;
mod operator;
mod plan;

use super::script::Script;
use crate::access::{Access, Credentials};
use crate::settings::Settings;

pub(super) const ALL: [&[Script]; 5] =
    [faults::SCRIPTS, corruption::SCRIPTS, operator::SCRIPTS, plan::SCRIPTS, endings::SCRIPTS];

fn with_token(settings: &mut Settings) {
    settings.credentials = Credentials::new(Access::Token);
}
