//! Calls between members, with a stranger at the address that is called.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, LoginUse, RestClient};
use matriarch_config::Secret;
use serde_json::json;

use crate::callers::{closed, served};
use crate::fixture::split;

/// The stranger passes on the challenge of a real member, keeps the call, and answers it with 200.
#[tokio::test]
async fn a_stranger_gets_no_secret_and_is_not_believed() {
    let member = served(closed(), |_| {});
    let challenge = member.raw("GET /matriarch/challenge HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/matriarch/detach", listener.local_addr().unwrap());
    let stranger = std::thread::spawn(move || {
        [("\r\n\r\n", challenge.as_str()), ("}", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")].map(
            |(end, answer)| {
                let (mut stream, mut heard, mut byte) = (listener.accept().unwrap().0, String::new(), [0]);
                while !heard.ends_with(end) {
                    stream.read_exact(&mut byte).unwrap();
                    heard.push(byte[0].into());
                }
                stream.write_all(answer.as_bytes()).unwrap();
                heard
            },
        )
    });
    let authentication = Some(("admin".to_owned(), Secret::new("secret".to_owned())));
    let settings =
        ClientSettings { authentication, login_use: LoginUse::OnlyPatroni, ..ClientSettings::default() };
    let client = RestClient::new(&settings).unwrap();
    client.set_secret(&Secret::new("of the members".to_owned()));
    let answer =
        client.ask("POST", &url, Some(&json!({"name": "b", "epoch": 12})), Duration::from_secs(20)).await;
    assert!(format!("{:#}", anyhow::Error::from(answer.unwrap_err())).contains("not signed"));

    let heard = stranger.join().unwrap();
    assert!(
        !heard.concat().contains("of the members") && !heard.concat().contains("authorization"),
        "{heard:?}"
    );
    let call = heard[1].replacen("\r\n", "\r\nConnection: close\r\n", 1);
    let code = |call: &str| split(&member.raw(call)).0;
    assert_eq!(code(&call.replace("/matriarch/detach", "/restart")), 403, "another call");
    assert_eq!(code(&call), 200, "the call itself, which the network could have delivered as well");
    assert_eq!(code(&call), 403, "a repetition");
}
