//! Invitations of new hosts. Each is encrypted with its token, and is handed out once, for the hash of that token. So
//! the token never crosses the network, and the new host needs no certificate to trust the answer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use matriarch_config::{Invitation, Secret};
use matriarch_dcs::{ClusterView, Moment};

use crate::identity;
use crate::sealing::SealingKey;

/// How long a token is valid.
pub const LIFETIME: Duration = Duration::from_secs(3600);
const CONTEXT: &str = "invitation";

/// The open invitations of this daemon, by the name of the new member. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Invitations(Arc<Mutex<BTreeMap<String, SealedInvitation>>>);

#[derive(Debug)]
struct SealedInvitation {
    id: String,
    sealed: String,
    until: Moment,
    /// The secret of the members at that time. A change of the passwords replaces it, and so ends the invitation.
    secret: Option<Secret>,
}

impl Invitations {
    /// Keeps an invitation in place of an earlier one for the same member, and returns its token. `None` if the system
    /// gives no random numbers.
    #[must_use]
    pub fn add(&self, invitation: &Invitation, view: &ClusterView, now: Moment) -> Option<Secret> {
        let token = Secret::new(format!("{:032x}", identity::random()?));
        let sealed = SealingKey::new(&token, None)?.seal(CONTEXT, serde_json::to_vec(invitation).ok()?)?;
        let new = SealedInvitation {
            id: id(&token),
            sealed,
            until: now + LIFETIME,
            secret: view.protection.secret.clone(),
        };
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, one| now < one.until);
        open.insert(invitation.name.clone(), new);
        Some(token)
    }

    /// Removes the invitation with this id, and returns the name of its member and its text, if it is still valid.
    pub(crate) fn take(&self, id: &str, view: &ClusterView, now: Moment) -> Option<(String, String)> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let name =
            open.iter().find(|(_, one)| identity::is_equal(one.id.as_bytes(), id.as_bytes()))?.0.clone();
        open.remove(&name)
            .filter(|one| now < one.until && one.secret == view.protection.secret)
            .map(|one| (name, one.sealed))
    }
}

/// Returns the id under which the invitation of a token is handed out.
#[must_use]
pub fn id(token: &Secret) -> String {
    identity::fingerprint(token.reveal().as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decrypts an invitation. `None` if it was not made with this token.
#[must_use]
pub fn open(token: &Secret, sealed: &str) -> Option<Invitation> {
    serde_json::from_slice(&SealingKey::new(token, None)?.open(CONTEXT, sealed)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_works_once_and_only_while_it_is_current() {
        let invitation = serde_json::from_str(r#"{"name": "n4", "host": "db4", "settings": {}}"#).unwrap();
        let (invitations, view, now) = (Invitations::default(), ClusterView::default(), Moment::default());
        let invite = || invitations.add(&invitation, &view, now).unwrap();
        let (replaced, token) = (invite(), invite());
        assert_eq!(invitations.take(&id(&replaced), &view, now), None);
        let (_, sealed) = invitations.take(&id(&token), &view, now).unwrap();
        assert_eq!(open(&token, &sealed).unwrap().host, "db4");
        assert!(open(&Secret::new(id(&token)), &sealed).is_none());
        assert_eq!(invitations.take(&id(&token), &view, now), None);
        assert_eq!(invitations.take(&id(&invite()), &view, now + LIFETIME), None);
        let mut later = view.clone();
        later.protection.secret = identity::new_secret();
        assert_eq!(invitations.take(&id(&invite()), &later, now), None);
    }
}
