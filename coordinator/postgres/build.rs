//! Compiles `../preload` to a shared object, which `src/preload.rs` embeds. So the daemon has it however it was
//! installed. Stable Cargo cannot depend on the shared object of another package.

use std::env::var;
use std::error::Error;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../preload/src");
    let mut rustc = Command::new(var("RUSTC")?);
    rustc.args([
        "../preload/src/lib.rs",
        "--crate-name=matriarch_preload",
        "--crate-type=cdylib",
        "--edition=2024",
    ]);
    rustc.args(["-Copt-level=2", "-Cpanic=abort", "-Clto", "-Cstrip=symbols"]);
    rustc.args(["--target", &var("TARGET")?, "--out-dir", &var("OUT_DIR")?]);
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(var("CARGO_FEATURE_CANARY").map(|_| "--cfg=feature=\"canary\""));
    match rustc.status()?.success() {
        true => Ok(()),
        false => Err("the library for Postgres was not compiled".into()),
    }
}
