#!/bin/bash
# serde-saphyr quotes texts for readers of YAML 1.1, but not a text with "?" in flow style, such as a URL with a
# query. That is valid YAML, but yaml.safe_load of PyYAML, which Patroni uses, cannot read it.
#
# Seen with serde-saphyr 2.0.0 and PyYAML 6.0.3: ["http://h/p?x=1"] is written as [http://h/p?x=1], and PyYAML raises
# a ParserError. ["?a"] is written as [?a], and PyYAML reads [{"a": None}], without an error.
#
# For you: wrap such texts in SingleQuoted. matriarch does so (config/src/write.rs).
set -u
dir=$(mktemp -d) || exit 2
trap 'rm -rf "$dir"' EXIT
cd "$dir" && mkdir src || exit 2
cat > Cargo.toml <<'END'
[package]
name = "flow"
edition = "2021"
[dependencies]
serde-saphyr = { version = "=2.0.0", default-features = false, features = ["serialize"] }
[profile.dev]
debug = false
END
cat > src/main.rs <<'END'
fn main() {
    for text in ["http://h/p?x=1", "?a"] {
        print!("{}", serde_saphyr::to_string(&serde_saphyr::FlowSeq(vec![text])).unwrap());
    }
}
END
cargo run -q > written || exit 2
python3 -m venv venv && venv/bin/pip install -q PyYAML==6.0.3 >&2 || exit 2
venv/bin/python - <<'END'
import yaml


def read(line):
    try:
        value = yaml.safe_load(line)
    except yaml.YAMLError as error:
        value = type(error).__name__
    print(line, "->", value)
    return line, value


print("PyYAML", yaml.__version__)
found = [read(line) for line in open("written").read().splitlines()]
assert found == [("[http://h/p?x=1]", "ParserError"), ("[?a]", [{"a": None}])]
END
