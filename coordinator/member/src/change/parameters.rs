//! Lets the installed Postgres judge new parameters: its program, a start without data, and a session.

use std::collections::BTreeMap;

use matriarch_config::quoting::literal;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::start_check;

use crate::settings::Settings;

const OF_ALTER_SYSTEM: &str = "SELECT lower(name), setting FROM pg_catalog.pg_file_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'";
/// SQLSTATE `invalid_parameter_value`.
const INVALID_VALUE: &str = "22023";

/// Returns why the new files must not be written. Adds the parameters that the server would not use to `ignored`.
pub(super) async fn refusal(
    own: &Settings,
    session: Option<&PostgresSession>,
    [mut old, mut new]: [Conf; 2],
    ignored: &mut Vec<String>,
) -> Option<String> {
    let catalog = ParameterCatalog::read(&own.paths).await.ok()?;
    let asked = new.parameters.clone();
    let corrections = match catalog.make_valid(&own.paths, &mut new.parameters).await {
        Ok(corrections) => corrections,
        Err(error) => return Some(format!("the parameters cannot be checked: {error}")),
    };
    let known = catalog.make_valid(&own.paths, &mut old.parameters).await.ok()?;
    let causes: Vec<String> =
        corrections.into_iter().filter(|it| !known.contains(it)).map(|it| it.cause).collect();
    // A value that is left out would take the place of one that works.
    if asked.keys().any(|name| old.parameters.contains_key(name) && !new.parameters.contains_key(name)) {
        return Some(causes.join("; "));
    }
    ignored.extend(causes);
    let mut changed = new.parameters.clone();
    changed.retain(|name, value| old.parameters.get(name) != Some(value));
    let mut why = None;
    if let Some(session) = session {
        for row in session.simple(OF_ALTER_SYSTEM).await.unwrap_or_default() {
            if let [Some(name), Some(value)] = row.as_slice()
                && changed.get(name).is_some_and(|it| it != value)
            {
                ignored.push(format!(
                    "{name} has no effect, because ALTER SYSTEM overrides it: run ALTER SYSTEM RESET {name}"
                ));
            }
        }
        if let Some(wrong) = refused_in_session(own, &changed).await {
            return Some(wrong);
        }
        if start_check::too_low_for_the_data(session, &old.parameters).await.is_none() {
            why = start_check::too_low_for_the_data(session, &new.parameters).await;
        }
    }
    if why.is_none() {
        let trial = start_check::trial(&own.paths, &old, &new).await;
        // A library only warns about its parameters.
        for warning in trial.warnings {
            match changed.keys().find(|name| warning.names(name)) {
                Some(name) if old.parameters.contains_key(name) => return Some(warning.0),
                Some(_) => ignored.push(warning.0),
                None => {}
            }
        }
        why = trial.refusal;
    }
    Some(format!("Postgres would not start with these settings: {}", why?))
}

/// Returns the error for a value that needs the catalog to be checked, such as the name of a tablespace.
async fn refused_in_session(own: &Settings, changed: &BTreeMap<String, String>) -> Option<String> {
    if changed.is_empty() {
        return None;
    }
    // A value may end the session that tries it.
    let session = PostgresSession::open(&own.local(), SessionTimeouts::default()).await.ok()?;
    session.simple("LOAD 'plpgsql'").await.ok()?;
    for (name, value) in changed {
        let sql =
            format!("SELECT pg_catalog.set_config({}, {}, true) IS NULL", literal(name), literal(value));
        if let Err(error) = session.simple(&sql).await
            && error.code() == Some(INVALID_VALUE)
        {
            return Some(format!("Postgres refuses {name}: {}", error.server_error()?));
        }
    }
    None
}
