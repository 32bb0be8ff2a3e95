//! The checks of `matriarch doctor` about memory: the settings of each member, and the huge pages of this host.

use matriarch_config::{MemoryNeed, quantity};
use matriarch_dcs::ClusterView;
use matriarch_member::settings::Settings;

use super::{DoctorFinding, fine, problem, warning};

/// From this size of `shared_buffers`, missing huge pages are a warning, in bytes. Each busy session then has megabytes
/// of page tables, and a stop of the server takes seconds longer.
const LARGE_BUFFERS: u64 = 8 << 30;

/// Checks this member and those that have a record.
pub(super) fn examine(settings: &Settings, view: Option<&ClusterView>) -> Vec<DoctorFinding> {
    let Some(own) = &settings.memory else { return vec![warning("the memory of this host cannot be read")] };
    let (me, document) = (&settings.node.name, &settings.cluster.in_force);
    let need = own.need(document);
    let mut findings = vec![match own.objection(me.as_str(), document) {
        Some(objection) if need.buffers >= own.bytes => problem(objection),
        Some(objection) => warning(objection),
        None => fine(format!(
            "the settings need about {} of {} MB of memory",
            need.total() >> 20,
            own.bytes >> 20
        )),
    }];
    for (name, member) in view.iter().flat_map(|view| &view.members).filter(|(name, _)| *name != me) {
        findings
            .extend(member.memory.as_ref().and_then(|it| it.objection(name.as_str(), document)).map(warning));
    }
    let is_off = settings.postgres.parameters.get("huge_pages").and_then(|mode| quantity::boolean(mode))
        == Some(false);
    if !is_off && need.buffers < own.bytes {
        findings
            .extend(check_huge_pages(&need, &std::fs::read_to_string("/proc/meminfo").unwrap_or_default()));
    }
    findings
}

/// Compares the reserved huge pages in the text of `/proc/meminfo` with those that Postgres needs. `None` if the kernel
/// has no such pages.
fn check_huge_pages(need: &MemoryNeed, meminfo: &str) -> Option<DoctorFinding> {
    let number = |name| matriarch_os::memory::number(meminfo, name);
    let (reserved, size) = (number("HugePages_Total:")?, number("Hugepagesize:")?.max(1) << 10);
    // Postgres tells the exact number only when it has a data directory, and is stopped. The buffers' descriptors, the
    // WAL buffers and the tables of locks come on top.
    let wanted = (need.buffers + need.buffers / 32 + need.sessions * (64 << 10) + (48 << 20)).div_ceil(size);
    let advice = format!("write vm.nr_hugepages = {wanted} into /etc/sysctl.d/postgres.conf, and reboot");
    Some(if reserved >= wanted {
        fine(format!("{reserved} huge pages are reserved, and Postgres needs about {wanted}"))
    } else if reserved > 0 {
        warning(format!(
            "{reserved} huge pages are reserved, which may be too few for Postgres to use any: {advice}"
        ))
    } else if need.buffers >= LARGE_BUFFERS {
        warning(format!(
            "no huge pages are reserved, so sessions need more memory and a stop takes longer: {advice}"
        ))
    } else {
        fine(format!("huge pages are optional at this size; to use them, {advice}"))
    })
}
