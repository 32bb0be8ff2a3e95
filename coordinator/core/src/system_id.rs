//! Compares the system identifier of the data directory with that of the cluster.

use matriarch_dcs::{ClusterView, Initialize};

use crate::postgres::ControlData;
use crate::reason::Reason;

/// Returns a reason if the data directory has a different system identifier than the cluster.
pub fn mismatch(view: &ClusterView, control: &ControlData) -> Option<Reason> {
    match view.initialize {
        Initialize::Done(cluster) if cluster != control.system_id => {
            Some(Reason::WrongCluster { here: control.system_id, cluster })
        }
        _ => None,
    }
}
