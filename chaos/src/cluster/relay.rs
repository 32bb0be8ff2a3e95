//! Relays the connections between members of an embedded store, in a separate process. If this
//! process is frozen, no member can reach another, and no client can reach a member. The members
//! keep running.

use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Serves pairs of addresses in the form `LISTEN=MEMBER` until it is killed.
///
/// # Errors
/// If a pair is invalid or its port is in use.
pub async fn run(pairs: &[String]) -> anyhow::Result<()> {
    let mut listeners = JoinSet::new();
    for pair in pairs {
        let (listen, member) =
            pair.split_once('=').with_context(|| format!("{pair} is not a LISTEN=MEMBER"))?;
        let (listen, member): (SocketAddr, SocketAddr) = (listen.parse()?, member.parse()?);
        let listener = TcpListener::bind(listen).await.with_context(|| format!("listen at {listen}"))?;
        listeners.spawn(serve(listener, member));
    }
    while listeners.join_next().await.is_some() {}
    Ok(())
}

async fn serve(listener: TcpListener, member: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((from, _)) = accepted {
                connections.spawn(pass(from, member));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Copies data in both directions until both sides are closed.
async fn pass(mut from: TcpStream, member: SocketAddr) {
    let Ok(mut to) = TcpStream::connect(member).await else { return };
    let quick = from.set_nodelay(true).and_then(|()| to.set_nodelay(true));
    if quick.is_ok() {
        let _closed = tokio::io::copy_bidirectional(&mut from, &mut to).await;
    }
}
