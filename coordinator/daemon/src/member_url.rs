//! The addresses of calls between members.

/// The URL of a call to a member, from its `api_url`.
pub fn call_url(api_url: &str, path: &str) -> String {
    format!("{}/{path}", api_url.trim_end_matches('/').trim_end_matches("/patroni"))
}
