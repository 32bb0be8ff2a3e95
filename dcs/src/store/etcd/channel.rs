//! Opens a gRPC channel to an etcd server. It replaces the channel's own TLS, which refuses
//! self-signed CA certificates that the server also uses as its own.

use std::io;
use std::sync::Arc;

use etcd_client::Channel;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel as Connections, Endpoint, Uri};

use crate::store::etcd::connect::CONNECT_TIMEOUT;

/// Creates a channel to `http://host:port`. It connects at the first request.
///
/// # Errors
/// The reason, if the address cannot be used.
pub(crate) fn plain(url: &str) -> Result<Channel, String> {
    let (_, host, port) = parts(url, 80)?;
    let connect = tower::service_fn(move |_: Uri| {
        let host = host.clone();
        async move { Ok::<_, io::Error>(TokioIo::new(open(&host, port).await?)) }
    });
    Ok(Channel::Tonic(endpoint(url)?.connect_with_connector_lazy(connect)))
}

/// Creates a channel to `https://host:port`. It connects at the first request.
///
/// # Errors
/// The reason, if the address cannot be used.
pub(crate) fn over_tls(url: &str, mut tls: ClientConfig) -> Result<Channel, String> {
    let (uri, host, port) = parts(url, 443)?;
    let name = ServerName::try_from(host.clone()).map_err(|error| bad(url, &error))?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(tls));
    let connect = tower::service_fn(move |_: Uri| {
        let (connector, name, host) = (connector.clone(), name.clone(), host.clone());
        async move {
            let stream = connector.connect(name, open(&host, port).await?).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    // The connector does the encryption, so the channel itself uses `http`. etcd still gets the
    // `https` address.
    let endpoint = endpoint(&url.replacen("https://", "http://", 1))?.origin(uri);
    let connections: Connections = endpoint.connect_with_connector_lazy(connect);
    Ok(Channel::Tonic(connections))
}

fn parts(url: &str, default_port: u16) -> Result<(Uri, String, u16), String> {
    let uri: Uri = url.parse().map_err(|error| bad(url, &error))?;
    let host = uri.host().ok_or_else(|| bad(url, &"it names no host"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let port = uri.port_u16().unwrap_or(default_port);
    Ok((uri, host, port))
}

fn bad(url: &str, error: &dyn std::fmt::Display) -> String {
    format!("{url} cannot be used: {error}")
}

fn endpoint(url: &str) -> Result<Endpoint, String> {
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| bad(url, &error))?;
    Ok(endpoint.connect_timeout(CONNECT_TIMEOUT))
}

async fn open(host: &str, port: u16) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect((host, port)).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}
