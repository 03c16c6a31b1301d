//! Generates the messages from `proto/`. protox compiles them in Rust, so protoc need not be installed.

use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let names = [
        "common",
        "kv",
        "peer",
        "leaders",
        "transaction",
        "coordination",
        "scratch",
        "console",
        "health",
        "identity",
        "users",
        "diagnosis",
        "relay",
        "verification",
    ];
    let files = names.map(|name| format!("{name}.proto"));
    let descriptors = protox::compile(files, [&root])?;
    let out = std::env::var("OUT_DIR")?;
    let mut encoded = Vec::new();
    prost_encode(&descriptors, &mut encoded)?;
    std::fs::write(Path::new(&out).join("descriptors.bin"), encoded)?;
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let calls: Vec<(String, String)> = services
        .flat_map(|service| service.method.iter().map(|method| (service.name().to_owned(), method.name().to_owned())))
        .collect();
    std::fs::write(Path::new(&out).join("calls.rs"), list_of_calls(&calls))?;
    // Otherwise this rare message would make every message between nodes larger in memory.
    let early_answer = ".ringleader.v1.PeerMessage.body.early_answer";
    tonic_prost_build::configure()
        .bytes(".")
        .boxed(early_answer)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}

/// An enum of all calls. `src/calls.rs` says what each of them needs, so a call without permissions does not compile.
fn list_of_calls(calls: &[(String, String)]) -> String {
    let each = |line: &dyn Fn(&str, &str) -> String| -> String {
        calls.iter().map(|(service, call)| line(service, call)).collect()
    };
    let variants =
        each(&|service, call| format!("    /// `{call}` of the service `{service}`.\n    {service}{call},\n"));
    let all = each(&|service, call| format!("Call::{service}{call}, "));
    let names = each(&|service, call| format!("            Call::{service}{call} => \"{service}/{call}\",\n"));
    format!(
        "/// A call of one of the services in `proto/`.\n\
         #[derive(Clone, Copy, PartialEq, Eq, Debug)]\n\
         pub enum Call {{\n{variants}}}\n\n\
         impl Call {{\n    /// Every call.\n    pub const ALL: &[Call] = &[{all}];\n\n    \
         /// The name of the service and of the call, as in `Kv/Stream`.\n    \
         pub fn name(self) -> &'static str {{\n        match self {{\n{names}        }}\n    }}\n}}\n"
    )
}

fn prost_encode(set: &impl prost::Message, out: &mut Vec<u8>) -> Result<(), prost::EncodeError> {
    set.encode(out)
}
