//! Plants known defects one at a time into a copy of the workspace and prints which checks notice them.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use openraft_tests::planted::check::{self, CHECKS, Check, Executables, Verdict};
use openraft_tests::planted::defect::{self, Defect, Kind};
use openraft_tests::planted::origin::Commit;
use openraft_tests::planted::report::{Results, cell};
use openraft_tests::planted::scratch::Scratch;
use openraft_tests::planted::twins::{Woven, weave};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

/// Plants known defects one at a time and prints which checks notice them.
#[derive(Parser)]
struct Arguments {
    /// Prints the defects and the checks, and plants nothing.
    #[arg(long)]
    list: bool,
    /// Only the defects with these names.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only the defects that no check is known to notice: they are new or changed, or their test is gone.
    #[arg(long)]
    missing: bool,
    /// Only these checks.
    #[arg(long, value_delimiter = ',')]
    checks: Vec<String>,
    /// Only the seeds of whole nodes, with all defects that these must find.
    #[arg(long, conflicts_with = "checks")]
    seeds: bool,
    /// Only this many of the selected defects, drawn at random.
    #[arg(long)]
    sample: Option<usize>,
    /// Decides which defects are in the sample.
    #[arg(long, requires = "sample", default_value_t = 0)]
    sample_seed: u64,
    /// Skips the remaining checks of a defect once one has noticed it.
    #[arg(long)]
    first: bool,
    /// Reuses the stored results of defects that have not changed.
    #[arg(long)]
    resume: bool,
    /// Stores the results in tests/planted/results.json. Everything else must be committed, because each
    /// result names its commit.
    #[arg(long)]
    write: bool,
    /// Seconds after which a search is given up, which counts as not noticed.
    #[arg(long, default_value_t = 600)]
    search_seconds: u64,
    /// Prints the stored results as tables, and plants nothing.
    #[arg(long)]
    report: bool,
    /// Only drops the stored results that no longer count.
    #[arg(long, conflicts_with = "report")]
    prune: bool,
    /// Only checks that the code compiles with all defects in it.
    #[arg(long)]
    compile: bool,
    /// The directory for the copy and its build. Default: `target/planted`.
    #[arg(long)]
    scratch: Option<PathBuf>,
}

/// One run of the command.
struct Run<'a> {
    root: &'a Path,
    kinds: &'a [Kind],
    checks: Vec<&'static Check>,
    first: bool,
    resume: bool,
    /// The commit that is tested, if the results are to be stored.
    commit: Option<Commit>,
    search: Duration,
    woven: Woven,
    scratch: Scratch,
    built: Executables,
    results: Results,
}

fn main() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    match plant(&root, &Arguments::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(survivors) => {
            println!("{survivors} of the defects are noticed by none of the checks asked");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("planted: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns how many defects nothing noticed.
fn plant(root: &Path, arguments: &Arguments) -> Result<usize, String> {
    let root = root.canonicalize().map_err(|error| format!("{}: {error}", root.display()))?;
    let kinds = defect::load(&root)?;
    let mut wanted = wanted_defects(&kinds, &arguments.only)?;
    let mut checks = wanted_checks(&arguments.checks)?;
    checks.retain(|check| !arguments.seeds || check.seeds.is_some());
    let mut results = Results::open(&root)?;
    wanted.retain(|defect| !arguments.missing || results.last_noticed(defect).is_none());
    // Without a choice of checks, a defect in code that none of them runs must show as a survivor.
    let has_choice = arguments.seeds || !arguments.checks.is_empty();
    wanted.retain(|defect| !has_choice || checks.iter().any(|check| check.concerns(defect)));
    if let Some(size) = arguments.sample {
        wanted.shuffle(&mut SmallRng::seed_from_u64(arguments.sample_seed));
        wanted.truncate(size);
    }
    checks.retain(|check| wanted.iter().any(|defect| check.concerns(defect)));
    if arguments.list {
        list(&kinds);
        return Ok(0);
    }
    if arguments.report {
        print!("{}", results.report(&kinds));
        return Ok(0);
    }
    if arguments.prune {
        results.keep(&root, &kinds)?;
        return Ok(0);
    }
    if wanted.is_empty() && !arguments.missing {
        return Err("none of these checks runs the code of these defects".to_owned());
    }
    let commit = arguments.write.then(|| Commit::of(&root)).transpose()?;
    // Always include all defects, so that another selection needs no new build.
    let woven = weave(&root, kinds.iter().flat_map(|kind| &kind.defects))?;
    let directory = arguments.scratch.clone().unwrap_or_else(|| root.join("target/planted"));
    let scratch = Scratch::copy(&root, &woven.files, &directory)
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let broken = |error| format!("with the twins of all defects, it does not compile:\n{error}");
    if arguments.compile {
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
        return check::compile(&scratch, &target).map(|()| 0).map_err(broken);
    }
    let built = check::build(&scratch, &checks).map_err(broken)?;
    let Arguments { first, resume, .. } = *arguments;
    let search = Duration::from_secs(arguments.search_seconds);
    let mut run = Run {
        root: &root,
        kinds: &kinds,
        checks,
        first,
        resume,
        commit,
        search,
        woven,
        scratch,
        built,
        results,
    };
    run.unchanged()?;
    // Defects that need a build of their own come last, because they overwrite the programs.
    wanted.sort_by_key(|defect| !run.woven.numbers.contains_key(&defect.name));
    let mut survivors = 0;
    for (number, defect) in wanted.iter().enumerate() {
        println!("{}/{} {}", number + 1, wanted.len(), defect.name);
        survivors += usize::from(!run.with(defect)?);
    }
    Ok(survivors)
}

impl Run<'_> {
    /// Runs the checks without a defect. They must pass, or a later failure would prove nothing. Seeds of whole nodes
    /// take long, so each of those is run without a defect only when it has failed with one.
    fn unchanged(&mut self) -> Result<(), String> {
        println!("nothing planted");
        for verdict in self.ask(None)? {
            if verdict.is_caught() {
                return Err(format!("with nothing planted: {verdict:?}"));
            }
        }
        Ok(())
    }

    /// Plants a defect and runs the checks. Returns whether it was noticed.
    fn with(&mut self, defect: &Defect) -> Result<bool, String> {
        let verdicts = if self.woven.numbers.contains_key(&defect.name) {
            self.ask(Some(defect))?
        } else {
            let scratch = self.scratch.clone();
            scratch.with(defect, || self.ask_alone(defect))??
        };
        let caught = verdicts.iter().any(Verdict::is_caught);
        if !caught {
            println!("    SURVIVES: {}", defect.why);
        }
        Ok(caught)
    }

    /// Builds the files into which the defect was written, and runs the checks.
    fn ask_alone(&mut self, defect: &Defect) -> Result<Vec<Verdict>, String> {
        let checks = self.concerned(Some(defect));
        let known = |check: &&Check| self.results.get(Some(defect), check.name).is_some();
        if self.resume && checks.iter().all(known) {
            return self.ask(Some(defect));
        }
        self.built = check::build(&self.scratch, &checks).map_err(|error| {
            let name = &defect.name;
            format!(
                "with {name} planted, it does not compile, which is no defect of the kind meant:\n{error}"
            )
        })?;
        self.ask(Some(defect))
    }

    /// Those of the checks that run code which the defect changes; if nothing is planted, all but the seeds.
    fn concerned(&self, defect: Option<&Defect>) -> Vec<&'static Check> {
        let concerned =
            |check: &&Check| defect.map_or(check.seeds.is_none(), |defect| check.concerns(defect));
        self.checks.iter().copied().filter(concerned).collect()
    }

    /// Runs the selected checks that concern the defect.
    fn ask(&mut self, defect: Option<&Defect>) -> Result<Vec<Verdict>, String> {
        let mut verdicts: Vec<Verdict> = Vec::new();
        for check in self.concerned(defect) {
            if self.first && verdicts.iter().any(Verdict::is_caught) {
                break;
            }
            // Without a defect, a check must pass today, whatever it did before.
            let known =
                self.results.get(defect, check.name).filter(|_| self.resume && defect.is_some()).cloned();
            let verdict = match known {
                Some(known) => known,
                None => self.run(check, defect)?,
            };
            println!("    {:<14} {}", check.name, told(&verdict));
            verdicts.push(verdict);
        }
        Ok(verdicts)
    }

    /// Runs one check, and stores its result at once, so that a run that is interrupted can be continued.
    fn run(&mut self, check: &Check, defect: Option<&Defect>) -> Result<Verdict, String> {
        let in_force = defect.and_then(|defect| self.woven.numbers.get(&defect.name).copied());
        let verdict = check.run(&self.built, in_force, self.search)?;
        // A defect that is built alone cannot be switched off.
        if check.seeds.is_some() && verdict.is_caught() && in_force.is_some() {
            check.pass_without_defect(&self.built, &verdict)?;
        }
        if let Some(commit) = &self.commit {
            self.results.put(defect, check.name, verdict.clone(), commit.clone());
            self.results.keep(self.root, self.kinds)?;
        }
        Ok(verdict)
    }
}

fn told(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Passed { seconds } => format!("{:>8}  passes in {seconds:.1}", cell(verdict)),
        Verdict::Noticed { by, .. } => format!("{:>8}  {by}", cell(verdict)),
        Verdict::Hung { .. } | Verdict::GaveUp { .. } => format!("{:>8}", cell(verdict)),
    }
}

fn wanted_defects<'a>(kinds: &'a [Kind], only: &[String]) -> Result<Vec<&'a Defect>, String> {
    let all = || kinds.iter().flat_map(|kind| &kind.defects);
    if let Some(unknown) = only.iter().find(|name| all().all(|defect| defect.name != **name)) {
        return Err(format!("there is no defect {unknown}; --list names them"));
    }
    Ok(all().filter(|defect| only.is_empty() || only.contains(&defect.name)).collect())
}

fn wanted_checks(only: &[String]) -> Result<Vec<&'static Check>, String> {
    if let Some(unknown) = only.iter().find(|name| CHECKS.iter().all(|check| check.name != **name)) {
        let names: Vec<&str> = CHECKS.iter().map(|check| check.name).collect();
        return Err(format!("there is no check {unknown}; there are {}", names.join(", ")));
    }
    Ok(CHECKS.iter().filter(|check| only.is_empty() || only.iter().any(|name| name == check.name)).collect())
}

fn list(kinds: &[Kind]) {
    for kind in kinds {
        println!("{}", kind.title);
        for defect in &kind.defects {
            println!("    {}\n        {}", defect.name, defect.why);
        }
    }
    println!("Checks");
    for check in CHECKS {
        println!("    {:<14} {}", check.name, check.what);
    }
}
