//! Proof 6: there is enough free space for the copy that replaces a data directory.

use crate::data_dir::evidence::{Evidence, fresh};
use crate::data_dir::refusal::RemovalRefusal;

/// Checks that the copy and the reserve fit.
pub(super) fn fits(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let Some(room) = evidence.room else { return Err(RemovalRefusal::RoomUnknown) };
    fresh(evidence, room.at, "the look at the free space")?;
    let needed = room.needed.saturating_add(room.reserve);
    if room.free < needed {
        return Err(RemovalRefusal::NoRoom { needed, free: room.free });
    }
    Ok(())
}
