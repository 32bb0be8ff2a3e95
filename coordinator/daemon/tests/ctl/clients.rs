//! Tests the commands that print how applications reach the cluster.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Command;

use crate::ctl_fixture::{CtlFixture, NODE1, NODE2};

/// Checks a configuration with the real HAProxy.
fn accepted(stage: &CtlFixture, text: &str) {
    let file = stage.write("haproxy.cfg", text);
    let program = ["/usr/sbin/haproxy", "/usr/local/sbin/haproxy", "/usr/bin/haproxy"];
    let program = program.into_iter().find(|path| std::path::Path::new(path).exists());
    let program = program.expect("install HAProxy, for example with apt-get install haproxy");
    let done = Command::new(program).arg("-c").arg("-f").arg(file).output().unwrap();
    assert!(done.status.success(), "{text}\n{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn haproxy_accepts_what_is_printed() {
    let mut stage = CtlFixture::new();
    let plain = stage.shown(&["haproxy"]);
    for line in [
        "listen write\n    bind *:5000\n    option httpchk GET /primary\n    server node1 127.0.0.1:30541 port 9\n",
        "listen read\n    bind *:5001\n    balance roundrobin\n    option httpchk GET /replica?lag=16MB\n    server node1 ",
    ] {
        assert!(plain.contains(line), "{plain}");
    }
    accepted(&stage, &plain);

    let groups = ["--read", "6001=/replica?lag=10MB&tag_datacenter=dc1", "--read", "6002=/sync"];
    let several =
        stage.shown(&[&["haproxy", "--listen", "127.0.0.1", "--write", "6000"], &groups[..]].concat());
    assert!(several.contains("listen read-6002\n    bind 127.0.0.1:6002\n"), "{several}");
    accepted(&stage, &several);

    for (key, node) in [("members/node1", NODE1), ("members/node2", NODE2)] {
        stage.put(key, &node.replace("http://127.0.0.1:9", "https://127.0.0.1:8008"));
    }
    let unchecked = stage.run(&["haproxy"]);
    assert!(unchecked.out.contains("check-ssl verify none\n"), "{unchecked:?}");
    assert!(unchecked.err.contains("--ca-file"), "{unchecked:?}");
    let made = rcgen::generate_simple_self_signed(["db".to_owned()]).unwrap();
    let authority = stage.write("ca.pem", &made.cert.pem()).display().to_string();
    let both = made.cert.pem() + &made.signing_key.serialize_pem();
    let own = stage.write("own.pem", &both).display().to_string();
    let checked = stage.shown(&["haproxy", "--ca-file", &authority, "--cert", &own]);
    assert!(
        checked.contains(&format!("check-ssl verify required ca-file {authority} crt {own}\n")),
        "{checked}"
    );
    accepted(&stage, &checked);
}

#[test]
fn haproxy_refuses_what_cannot_work() {
    let mut stage = CtlFixture::new();
    let twice = stage.refused(&["haproxy", "--read", "5000=/replica"]);
    assert!(twice.contains("port 5000 is given twice"), "{twice}");
    let unknown = stage.run(&["haproxy", "--read", "5001=/replika"]);
    assert!(unknown.code == 2 && unknown.err.contains("is not a health check"), "{unknown:?}");
    stage.put("members/node3", r#"{"state":"starting","role":"replica"}"#);
    let silent = stage.refused(&["haproxy"]);
    assert!(silent.contains("node3 has not published its addresses yet"), "{silent}");
}

#[test]
fn a_connection_string_names_every_member() {
    let stage = CtlFixture::new();
    assert_eq!(
        stage.shown(&["connection-string", "-d", "shop", "-U", "app"]),
        "host=127.0.0.1,127.0.0.1 port=30541,30542 dbname=shop user=app target_session_attrs=primary \
         connect_timeout=2 tcp_user_timeout=15000 keepalives_idle=1 keepalives_interval=1 keepalives_count=15\n"
    );
    let one_by_one = stage.run(&["connection-string", "--driver", "sqlx"]);
    assert_eq!(
        one_by_one.out,
        "postgresql://127.0.0.1:30541/postgres\npostgresql://127.0.0.1:30542/postgres\n"
    );
    assert!(one_by_one.err.contains("one after the other"), "{one_by_one:?}");
}

#[test]
fn another_cluster_gets_no_password() {
    let stage = CtlFixture::new();
    let base = std::fs::read_to_string(stage.home().join("ctl.yml")).unwrap();
    stage.write("ctl.yml", &format!("{base}ctl: {{authentication: {{username: adm, password: secret}}}}\n"));
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    other.set_nonblocking(true).unwrap();
    let url = format!("http://{}", other.local_addr().unwrap());
    let answer =
        "HTTP/1.1 200 OK\r\nmatriarch-withheld: true\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
    for args in [&["list", "--all", "--addresses", &url][..], &["haproxy", &url]] {
        let (command, mut heard) = (stage.command(args), String::new());
        std::thread::scope(|scope| {
            let program = scope.spawn(move || crate::ctl_fixture::finish(command, ""));
            while !program.is_finished() {
                let Ok((mut socket, _)) = other.accept() else {
                    std::thread::park_timeout(std::time::Duration::from_millis(10));
                    continue;
                };
                let lines = BufReader::new(&socket).lines().map_while(Result::ok);
                heard.extend(lines.take_while(|line| !line.is_empty()));
                socket.write_all(answer.as_bytes()).unwrap();
            }
        });
        assert!(heard.contains("GET /") && !heard.to_lowercase().contains("authorization"), "{heard}");
    }
}
