//! Proof 6: there is enough free space for the copy that replaces a data directory.

use crate::data_dir::evidence::{Evidence, check_age};
use crate::data_dir::refusal::RemovalRefusal;

/// Checks that the copy and the reserve fit.
pub(super) fn check_space(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let Some(room) = evidence.room else { return Err(RemovalRefusal::SpaceUnknown) };
    check_age(evidence, room.at, "the check of the free space")?;
    let needed = room.needed.saturating_add(room.reserve);
    if room.free < needed {
        return Err(RemovalRefusal::NoSpace { needed, free: room.free });
    }
    Ok(())
}
