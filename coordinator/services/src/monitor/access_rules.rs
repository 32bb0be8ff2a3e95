//! Publishes which access rules this member would have as the primary, so that a difference between members is seen.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::SettingsRole;
use matriarch_config::hba::join_continued;
use matriarch_member::password_dir::hash;
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::run_blocking;
use serde_json::Value;

use crate::background::Background;
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct AccessRules;

impl Service for AccessRules {
    const NAME: ServiceName = ServiceName::AccessRules;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let (settings, is_running) = (background.settings(), background.snapshot.borrow().has_session);
        let rules =
            run_blocking(move || Ok(fingerprint(&settings))).await.ok().flatten().filter(|_| is_running);
        if background.status().postgres.access_rules != rules {
            background.status.send_modify(|status| Arc::make_mut(status).postgres.access_rules = rules);
        }
        Ok(INTERVAL)
    }
}

/// The rules of the cluster count as one word, so the members do not differ while a change reaches them. Blocking.
fn fingerprint(settings: &Settings) -> Option<String> {
    let (merged, paths) = (&settings.postgres, &settings.paths);
    let primary = merged.overlays.of(SettingsRole::Primary);
    let files = [
        ("hba", primary.pg_hba.as_ref().or(merged.pg_hba.as_ref()), paths.hba()),
        ("ident", primary.pg_ident.as_ref().or(merged.pg_ident.as_ref()), paths.ident()),
    ];
    let mut all = Vec::new();
    for (kind, lines, file) in files {
        let named = merged.parameters.get(&format!("{kind}_file")).map(Into::into);
        let text = match lines.filter(|lines| named.is_none() && !lines.is_empty()) {
            Some(lines) => lines.join("\n"),
            None => String::from_utf8_lossy(&std::fs::read(named.unwrap_or(file)).ok()?).into_owned(),
        };
        let shared = |role: &str| {
            settings.cluster.in_force.pointer(&format!("/postgresql/pg_{kind}{role}"))?.as_array()
        };
        let shared =
            shared("_primary").or_else(|| shared("")).map(|lines| lines.iter().filter_map(Value::as_str));
        let is_shared = shared.is_some_and(|lines| words(&Vec::from_iter(lines).join("\n")) == words(&text));
        all.push(if is_shared { "shared".to_owned() } else { words(&text) });
    }
    Some(hash(&all.join("\0")).chars().take(12).collect())
}

/// Leaves out comments and spacing, and the options from the first one with a secret on: the fingerprint is public.
fn words(text: &str) -> String {
    let is_public =
        |word: &&str| !word.starts_with('#') && !word.contains("passwd=") && !word.contains("secrets=");
    let joined = join_continued(text);
    let rules =
        joined.lines().map(|line| Vec::from_iter(line.split_whitespace().take_while(is_public)).join(" "));
    Vec::from_iter(rules.filter(|rule| !rule.is_empty())).join("\n")
}
