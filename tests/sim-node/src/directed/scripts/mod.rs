//! The scripts that need no moves. Some of them also run in the modes with moves.

mod corruption;
mod endings;
mod faults;
mod lost_groups;
mod operator;
mod plan;

use super::script::Script;
use crate::access::{Access, Credentials};
use crate::scene::UNTIL_FURTHER_NOTICE;
use crate::settings::Settings;

pub(super) const ALL: [&[Script]; 6] = [
    faults::SCRIPTS,
    corruption::SCRIPTS,
    operator::SCRIPTS,
    plan::SCRIPTS,
    endings::SCRIPTS,
    lost_groups::SCRIPTS,
];

fn with_token(settings: &mut Settings) {
    settings.credentials = Credentials::new(Access::Token);
}

/// If the run has a plan, that never replaces a node which is down.
fn without_repairs(settings: &mut Settings) {
    if let Some(planned) = &mut settings.planned {
        planned.repair_after = UNTIL_FURTHER_NOTICE;
    }
}
