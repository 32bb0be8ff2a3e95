//! Checks `ttl`, `loop_wait` and `retry_timeout` together. Values that do not fit are adjusted in
//! memory with a warning.

use std::time::Duration;

use crate::ClusterConfig;
use crate::problem::{Problem, ValueOrigin};
use crate::quantity;
use crate::tree::YamlNode;

/// The minimum `ttl` in Patroni. From this value on, Patroni's rules are used exactly.
const PATRONI_MIN_TTL: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);
/// The minimum `failure_timeout`. A network loses packets, and the first one is repeated after 1 s.
const MIN_FAILURE_TIMEOUT: Duration = Duration::from_millis(300);

/// Fits `loop_wait` and `retry_timeout` into `ttl` (as in Patroni), and raises a short `failure_timeout`.
/// With a `ttl` below 20 s, each of the two gets about a third of it.
pub(crate) fn adjust(config: &mut ClusterConfig, tree: &YamlNode, prefix: &str, problems: &mut Vec<Problem>) {
    let failure_timeout = config.failover.failure_timeout;
    if !failure_timeout.is_zero() && failure_timeout < MIN_FAILURE_TIMEOUT {
        config.failover.failure_timeout = MIN_FAILURE_TIMEOUT;
        problems.push(Problem::warning(
            &tree.place_of("failure_timeout"),
            &format!("{prefix}failure_timeout"),
            format!(
                "is {}, and a healthy network can be silent for longer than that, so 0.3 s is the minimum",
                shown(failure_timeout)
            ),
            "write at least 300ms, or 0 to always wait for the end of the lease",
        ));
    }
    if failure_timeout >= config.ttl && tree.get("failure_timeout").is_some() {
        problems.push(Problem::warning(
            &tree.place_of("failure_timeout"),
            &format!("{prefix}failure_timeout"),
            format!(
                "is {}, and has no effect: the lease ends after {} (ttl)",
                shown(failure_timeout),
                shown(config.ttl)
            ),
            "write less than ttl, or 0 to always wait for the end of the lease",
        ));
    }
    let (place, path) = (tree.place_of("ttl"), format!("{prefix}ttl"));
    let written = (config.loop_wait, config.retry_timeout);
    let as_patroni = config.ttl >= PATRONI_MIN_TTL;
    config.loop_wait = config.loop_wait.max(SECOND);
    config.retry_timeout = config.retry_timeout.max(if as_patroni { 3 * SECOND } else { SECOND / 2 });
    let is_valid = config.loop_wait + 2 * config.retry_timeout <= config.ttl;
    if as_patroni {
        fit_as_patroni(config);
    } else {
        fit_short(config);
    }
    let adjusted = (config.loop_wait, config.retry_timeout);
    // Do not warn if only default values were adjusted.
    if adjusted != written && (tree.get("loop_wait").is_some() || tree.get("retry_timeout").is_some()) {
        let found = match is_valid {
            true => format!(
                "is combined with loop_wait {} and retry_timeout {}, of which one is too small",
                shown(written.0),
                shown(written.1)
            ),
            false => format!(
                "of {} is too short for loop_wait {} and retry_timeout {}",
                shown(config.ttl),
                shown(written.0),
                shown(written.1)
            ),
        };
        let used = format!(
            "{found}; loop_wait {} and retry_timeout {} are used",
            shown(adjusted.0),
            shown(adjusted.1)
        );
        problems.push(Problem::warning(
            &place,
            &path,
            used,
            "keep loop_wait + 2 × retry_timeout within ttl, retry_timeout at least 3 s and loop_wait at least 1 s",
        ));
    }
}

fn fit_as_patroni(config: &mut ClusterConfig) {
    let ttl = config.ttl;
    if SECOND + 2 * config.retry_timeout > ttl {
        config.loop_wait = SECOND;
        config.retry_timeout = Duration::from_secs(ttl.saturating_sub(SECOND).as_secs() / 2);
    } else if config.loop_wait + 2 * config.retry_timeout > ttl {
        config.loop_wait = ttl - 2 * config.retry_timeout;
    }
}

fn fit_short(config: &mut ClusterConfig) {
    let ttl = config.ttl;
    if config.loop_wait + 2 * config.retry_timeout <= ttl {
        return;
    }
    config.retry_timeout = config.retry_timeout.min(ttl / 3).min(ttl.saturating_sub(SECOND) / 2);
    config.loop_wait = config.loop_wait.min(ttl - 2 * config.retry_timeout);
}

/// Explains why a `ttl` below 2 s is refused. `None` if the `ttl` is long enough. The rule is in
/// `matriarch_dcs::authority`.
pub(crate) fn too_short(text: &str) -> Option<String> {
    let ttl = quantity::seconds(text).filter(|ttl| *ttl < 2 * SECOND)?;
    Some(format!(" ({}, and it is renewed every 0.4 s)", leader_time_text(ttl)))
}

/// Explains how much of the `ttl` remains for a leader.
fn leader_time_text(ttl: Duration) -> String {
    let clock = ttl / 11;
    let kill = (ttl / 17).clamp(SECOND / 5, SECOND / 2);
    let stop = (ttl * 3 / 20).clamp(SECOND / 5, SECOND * 3 / 2);
    let left = ttl.saturating_sub(clock + kill + stop);
    format!(
        "of {} a leader can write for {}: {} is reserved for a store's clock that runs 10 % fast, {} for a stop, \
         {} for a kill",
        shown(ttl),
        tenths(left),
        tenths(clock),
        tenths(stop),
        tenths(kill),
    )
}

/// Warns about a short `ttl`, if it causes problems with this store.
pub(crate) fn short_ttl(ttl: Duration, embedded: bool, place: &ValueOrigin, path: &str) -> Option<Problem> {
    let cause = match ttl.as_secs() {
        10.. => return None,
        // An election of the embedded store takes less than twice its `max_timeout`.
        2.. if embedded => return None,
        5..10 => "a change of etcd's leader that takes longer than about 2.5 s",
        3..5 => "a change of etcd's leader at its default election timeout of 1 s",
        _ => "any hiccup of the store",
    };
    let advice = match embedded {
        true => "write at least 2",
        false => {
            "write at least 10 to ride out a change of etcd's leader; a Patroni member of the cluster assumes 20 s"
        }
    };
    let found = format!("is {}: the leader is demoted by {cause} ({})", shown(ttl), leader_time_text(ttl));
    Some(Problem::warning(place, path, found, advice))
}

fn tenths(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn shown(duration: Duration) -> String {
    format!("{} s", (duration.as_secs_f64() * 1000.0).round() / 1000.0)
}
