//! A copy of a cluster reaches no other server.

use matriarch_postgres::foreign_servers;

use super::real;

#[test]
fn a_copy_writes_to_no_other_server_until_it_is_allowed() {
    real(async |dir| {
        let (node, _postmaster, session) = dir.primary("copy").await;
        let (host, other) = (node.sockets(), format!("host={} user=admin dbname=postgres", node.sockets()));
        let schema = format!(
            "CREATE EXTENSION postgres_fdw; CREATE EXTENSION dblink; CREATE TABLE orders (id int);
            CREATE SERVER production FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{host}', dbname 'postgres');
            CREATE USER MAPPING FOR admin SERVER production OPTIONS (user 'admin');
            CREATE FOREIGN TABLE remote (id int) SERVER production OPTIONS (table_name 'orders')"
        );
        session.simple("SET search_path = public").await.unwrap();
        session.simple(&schema).await.unwrap();
        let insert = "'INSERT INTO orders VALUES (1) RETURNING id'";
        let writes = [
            "INSERT INTO remote VALUES (1)".to_owned(),
            "SELECT dblink_exec('production', 'INSERT INTO orders VALUES (1)')".to_owned(),
            format!("SELECT * FROM dblink('{other}', {insert}) AS t (id int)"),
            format!("SELECT dblink_connect('{other}'); SELECT * FROM dblink({insert}) AS t (id int)"),
            format!(
                "SELECT dblink_connect_u('u', '{other}'); SELECT dblink_send_query('u', {insert});
                SELECT * FROM dblink_get_result('u') AS t (id int)"
            ),
        ];
        let undo = foreign_servers::disable(&node.target()).await.unwrap();
        for write in &writes {
            let error = session.simple(write).await.unwrap_err().to_string();
            assert!(
                error.contains("has no handler") || error.contains("off in this copy"),
                "{write}: {error}"
            );
        }
        assert_eq!(undo.len(), 2, "{undo:?}");
        for (_, [statement]) in undo {
            session.simple(&statement).await.unwrap();
        }
        for write in &writes {
            session.simple(write).await.unwrap();
        }
        assert_eq!(session.simple("SELECT FROM orders").await.unwrap().len(), writes.len());
    });
}
