//! The part of `tonic-prost-build` that the build script of `etcd-client` calls. It needs no `protoc`.

use std::io;
use std::path::Path;

use prost_build::{Config, ServiceGenerator};
use tonic_build::CodeGenBuilder;
use tonic_build::manual::Method;

/// Generates the Rust types of messages, and a client for each service.
#[derive(Debug)]
pub struct Builder;

/// Returns the default options.
#[must_use]
pub fn configure() -> Builder {
    Builder
}

impl Builder {
    /// Has no effect: matriarch is only a client of etcd.
    #[must_use]
    pub fn build_server(self, _is_wanted: bool) -> Self {
        self
    }

    /// Writes one file for each package into `OUT_DIR`.
    ///
    /// # Errors
    /// If a file cannot be read, parsed or written.
    pub fn compile_protos(self, files: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<()> {
        let descriptors = protox::compile(files, includes).map_err(io::Error::other)?;
        Config::new().service_generator(Box::new(self)).compile_fds(descriptors)
    }
}

impl ServiceGenerator for Builder {
    fn generate(&mut self, service: prost_build::Service, code: &mut String) {
        let described = Service { methods: service.methods.iter().map(method).collect(), service };
        *code += &CodeGenBuilder::new().build_transport(true).generate_client(&described, "").to_string();
    }
}

/// `tonic_build::manual::Service` has one name, but the service `KV` is `Kv` in Rust.
struct Service {
    service: prost_build::Service,
    methods: Vec<Method>,
}

impl tonic_build::Service for Service {
    type Comment = String;
    type Method = Method;

    fn name(&self) -> &str {
        &self.service.name
    }

    fn package(&self) -> &str {
        &self.service.package
    }

    fn identifier(&self) -> &str {
        &self.service.proto_name
    }

    fn methods(&self) -> &[Method] {
        &self.methods
    }

    fn comment(&self) -> &[String] {
        &[]
    }
}

fn method(call: &prost_build::Method) -> Method {
    // The client is in a module below that of its package.
    let mut method = Method::builder()
        .name(&call.name)
        .route_name(&call.proto_name)
        .input_type(format!("super::{}", call.input_type))
        .output_type(format!("super::{}", call.output_type))
        .codec_path("tonic_prost::ProstCodec");
    if call.client_streaming {
        method = method.client_streaming();
    }
    if call.server_streaming {
        method = method.server_streaming();
    }
    method.build()
}
