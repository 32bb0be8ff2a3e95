//! Lets the other members vote on the suspects. The majority is right (docs/src/design.md#damage).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use matriarch_member::relation::{
    relation_of, {self},
};
use matriarch_page::RelationFile;
use matriarch_postgres::data_files::{
    Piece, {self},
};
use matriarch_postgres::run_blocking;
use serde::{Deserialize, Serialize};

use super::copies;
use super::peers::{OwnServer, Peer};
use super::suspect::{Claim, Flaw, Suspect, Vote, Yardstick};
use crate::jobs::JobContext;

/// Pause between the two votes. A primary shortens a file a moment after its standbys may have done so.
const PAUSE: Duration = Duration::from_millis(300);
/// How long the second vote waits for a restart point.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many claims one query has.
const CLAIMS_PER_QUERY: usize = 64;
/// How many suspects are kept, and how many the sentence names.
const MAX_SUSPECTS: usize = 100;
const NAMED_FILES: usize = 3;

/// Files that lack what other members have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostData {
    pub suspects: Vec<Suspect>,
    /// True if a majority of at least two members has outvoted this one. Otherwise no file is overwritten.
    pub is_proven: bool,
    /// Names the files and their tables.
    pub sentence: String,
}

/// A suspect against which more members have voted than for it.
struct Outvoted {
    suspect: Suspect,
    is_proven: bool,
}

/// Returns the damage that two votes in a row have found. The first one asks only the first peer.
///
/// # Errors
/// If the result is unknown, for example because all other members lag.
pub(super) async fn judge(
    context: &JobContext,
    own: &mut OwnServer,
    peers: &mut [Peer],
    suspects: Vec<Suspect>,
) -> anyhow::Result<Option<LostData>> {
    let has_exact_horizon = own.control.ended_before().is_some();
    let first = vote(context, own, peers.get(..1).unwrap_or_default(), suspects).await?;
    if first.is_empty() {
        return Ok(None);
    }
    let mut suspects: Vec<Suspect> = first.into_iter().map(|outvoted| outvoted.suspect).collect();
    // These entries may still have been in a buffer when the last checkpoint was written.
    let is_primary = own.control.min_recovery.0 == 0;
    let needs_checkpoint = suspects.iter().any(|it| match it.flaw {
        Flaw::WrongEntry { .. } if it.transaction().is_some() => !has_exact_horizon,
        Flaw::WrongEntry { .. } => is_primary,
        _ => it.is_prepared_transaction(),
    });
    if needs_checkpoint {
        copies::settle(context).await?;
        own.refresh(context).await?;
        let ended = own.control.ended_before();
        let has_ended = |xid: u32| ended.is_some_and(|ended| ended.wrapping_sub(xid).cast_signed() > 0);
        suspects.retain(|suspect| suspect.transaction().is_none_or(has_ended));
    } else {
        tokio::time::sleep(PAUSE).await;
    }
    for peer in &mut *peers {
        peer.settle(own, SETTLE_TIMEOUT).await;
    }
    let mut second = vote(context, own, peers, suspects).await?;
    second.sort_by_key(|outvoted| !outvoted.is_proven);
    let Some(is_proven) = second.first().map(|outvoted| outvoted.is_proven) else { return Ok(None) };
    let mut suspects: Vec<Suspect> = second.into_iter().map(|outvoted| outvoted.suspect).collect();
    suspects.dedup_by(|next, one| next.file == one.file);
    let sentence = describe(context, &suspects).await;
    suspects.truncate(MAX_SUSPECTS);
    Ok(Some(LostData { suspects, is_proven, sentence }))
}

async fn vote(
    context: &JobContext,
    own: &mut OwnServer,
    peers: &[Peer],
    suspects: Vec<Suspect>,
) -> anyhow::Result<Vec<Outvoted>> {
    let rule = Yardstick {
        major: context.settings.version / 10_000,
        has_checksums: own.control.checksums,
        redo: own.control.redo,
        position: own.position,
    };
    let data_dir = context.settings.paths.data_dir.clone();
    let examine = move |suspect: Suspect| suspect.examine(&data_dir, rule).transpose();
    let claims: Vec<Claim> = run_blocking(move || suspects.into_iter().filter_map(examine).collect()).await?;
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    own.refresh(context).await?;
    // A primary without a session has at least come as far as it last said.
    let position = own.position.max(own.control.min_recovery).max(match own.session {
        Some(_) => own.position,
        None => context.flushed,
    });
    let mut ballots = Vec::new();
    for peer in peers {
        let ballot = async {
            peer.reach(position).await?;
            let votes = ballot(peer, &claims, rule).await?;
            // It may be promoted at any time, so this is last. Later WAL has not changed what was examined.
            peer.check_history(rule.position.max(rule.redo)).await.map(|()| votes)
        };
        match ballot.await {
            Ok(votes) => ballots.push(votes),
            Err(error) => tracing::debug!("{} has no vote on the local files: {error:#}", peer.name),
        }
    }
    ensure!(!ballots.is_empty(), "no other member has replayed as far as this one");
    let count =
        |index: usize, vote: Vote| ballots.iter().filter(|votes| votes.get(index) == Some(&vote)).count();
    let mut outvoted = Vec::new();
    for (index, claim) in claims.into_iter().enumerate() {
        let (damaged, right) = (count(index, Vote::Damaged), count(index, Vote::Right));
        if damaged > right {
            // Without a leader it is not known whose history counts.
            let is_proven = damaged > right + 1 && context.view.leader.is_some();
            outvoted.push(Outvoted { suspect: claim.suspect, is_proven });
        }
    }
    still_in_use(context, outvoted).await
}

async fn ballot(peer: &Peer, claims: &[Claim], rule: Yardstick) -> anyhow::Result<Vec<Vote>> {
    let mut votes = Vec::new();
    for claims in claims.chunks(CLAIMS_PER_QUERY) {
        let pieces: Vec<&Piece> = claims.iter().flat_map(|claim| &claim.pieces).collect();
        let mut contents = data_files::read(&peer.session, &pieces).await?.into_iter();
        // A checkpoint since then may have written more files.
        let redo = data_files::FileFormat::read(&peer.session).await?.redo;
        for claim in claims {
            let own: Vec<_> = contents.by_ref().take(claim.pieces.len()).collect();
            votes.push(claim.vote(&own, redo, rule));
        }
    }
    Ok(votes)
}

/// Leaves out the files whose table or database the local catalogs do not have: it was dropped here, or is not created
/// yet.
async fn still_in_use(context: &JobContext, outvoted: Vec<Outvoted>) -> anyhow::Result<Vec<Outvoted>> {
    let mut by_directory: BTreeMap<String, Vec<Outvoted>> = BTreeMap::new();
    for one in outvoted {
        let directory = one.suspect.file.rsplit_once('/').map_or("", |(directory, _)| directory);
        by_directory.entry(directory.to_owned()).or_default().push(one);
    }
    let (mut kept, mut is_known) = (Vec::new(), true);
    for (directory, mut all) in by_directory {
        // Any number names a file of this directory.
        if let Some(place) = RelationFile::parse(&format!("{directory}/0")) {
            let node = |one: &Outvoted| RelationFile::parse(&one.suspect.file).map(|file| file.node);
            let nodes: Vec<u32> = all.iter().filter_map(node).collect();
            match relation::catalog(&context.settings.local(), place, &nodes).await? {
                relation::Catalog::NoDatabase => all.clear(),
                // A new database has the old pages of its template. If damage refuses the login, it is in `global`.
                relation::Catalog::NoLogin => (all, is_known) = (Vec::new(), false),
                relation::Catalog::Has { nodes, is_home } => {
                    all.retain(|one| node(one).map_or(is_home, |it| nodes.contains(&it)));
                }
                // The other members have the empty files of dropped tables until their next checkpoint.
                relation::Catalog::Unreadable => all.retain(|one| one.suspect.flaw != Flaw::Missing),
            }
        }
        kept.append(&mut all);
    }
    ensure!(
        is_known || !kept.is_empty(),
        "the local server refuses the login, so its databases are not known"
    );
    Ok(kept)
}

async fn describe(context: &JobContext, suspects: &[Suspect]) -> String {
    let mut places = Vec::new();
    for suspect in suspects.iter().take(NAMED_FILES) {
        places.push(match relation_of(&context.settings.local(), &suspect.file).await {
            Ok(relation) => format!("{}, of {relation}", suspect.describe()),
            Err(_) => suspect.describe(),
        });
    }
    places.extend((suspects.len() > NAMED_FILES).then(|| format!("{} more", suspects.len() - NAMED_FILES)));
    format!("its files differ from those of the other members ({})", places.join("; "))
}
