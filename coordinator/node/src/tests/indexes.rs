//! Tests which indexes a major upgrade rebuilds.

use matriarch_postgres::PostgresSession;
use matriarch_postgres::indexes::Staleness;
use matriarch_postgres::query::SessionTimeouts;

use super::{TestDir, real};

#[test]
fn indexes_that_depend_on_icu_are_stale_after_an_upgrade() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, admin) = bench.primary("n1").await;
        let has_provider = admin.version() >= 150_000;
        let provider = if has_provider { "LOCALE_PROVIDER icu ICU_LOCALE 'en'" } else { "" };
        let create = format!("CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' {provider}");
        admin.simple(&create).await.unwrap();
        let shop = PostgresSession::open(&node.target().in_database("shop"), SessionTimeouts::default())
            .await
            .unwrap();
        let schema = "SET search_path = public; CREATE EXTENSION pg_trgm;
            CREATE TABLE towns (name text COLLATE \"en-x-icu\" PRIMARY KEY);
            CREATE INDEX trigrams ON towns USING gin (name gin_trgm_ops)";
        shop.simple(schema).await.unwrap();
        let is_stale = async |upgrade, has_new_icu, index: &str| {
            let stale = Staleness { upgrade, has_new_icu }.list(&node.target()).await.unwrap();
            stale.iter().any(|(name, _)| name.contains(index))
        };
        assert!(
            is_stale((16, 17), true, "towns_pkey").await && !is_stale((16, 17), false, "towns_pkey").await
        );
        assert_eq!(is_stale((17, 18), false, "trigrams").await, has_provider);
    });
}
