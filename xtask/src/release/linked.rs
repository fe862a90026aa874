//! The code that is linked into the two programs: their SBOM in CycloneDX 1.5, and their licences.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use cargo_metadata::Package;
use serde_json::{Value, json};

use super::program::{BROKER, CONNECTOR, Program};
use super::{Release, tools};

/// Beginnings of the names of files with licences and notices, in lower case.
const LICENCE_FILES: [&str; 6] = [
    "license",
    "licence",
    "copying",
    "copyright",
    "notice",
    "unlicense",
];

/// Folders of a crate whose code is not linked.
const NO_LICENCES_IN: [&str; 4] = ["tests", "examples", "benches", "target"];

/// The crates of a program by their package URL, each with the URLs of its dependencies.
pub(super) struct Linked<'a>(BTreeMap<String, (&'a Package, BTreeSet<String>)>);

impl<'a> Linked<'a> {
    /// Asks `cargo tree`, which resolves features as the build does. Macros, build scripts and tests add no crate.
    pub(super) fn into_program(release: &Release<'a>, program: &Program) -> anyhow::Result<Self> {
        let mut cargo = tools::cargo(release.root);
        cargo.args([
            "tree",
            "--locked",
            "--package",
            BROKER,
            "--package",
            CONNECTOR,
        ]);
        cargo.args(["--edges", "normal,no-proc-macro", "--prefix", "depth"]);
        cargo.args(["--color", "never", "--target", &program.target()]);
        let mut crates = BTreeMap::<_, (_, BTreeSet<_>)>::new();
        let mut parents: Vec<String> = Vec::new();
        for line in tools::output(&mut cargo)?
            .lines()
            .filter(|line| !line.is_empty())
        {
            let unknown = || format!("cannot read this line of cargo tree: {line}");
            let (depth, name, version) = tree_line(line).with_context(unknown)?;
            let mut packages = release.metadata.packages.iter();
            let package = packages.find(|it| it.name == name && it.version.to_string() == version);
            let package = package.with_context(unknown)?;
            let url = url_of(package);
            parents.truncate(depth);
            if let Some((_, uses)) = parents.last().and_then(|it| crates.get_mut(it)) {
                uses.insert(url.clone());
            }
            crates
                .entry(url.clone())
                .or_insert_with(|| (package, BTreeSet::new()));
            parents.push(url);
        }
        Ok(Self(crates))
    }

    pub(super) fn sbom(&self, release: &Release<'_>, program: &Program) -> anyhow::Result<Value> {
        let lock = tools::read(&release.root.join("Cargo.lock"))?;
        let runtime = runtime_components(program)?;
        let (mut main, mut components, mut dependencies) = (Value::Null, Vec::new(), Vec::new());
        for (url, (package, uses)) in &self.0 {
            let version = package.version.to_string();
            let licence = package.license.as_deref().unwrap_or("NOASSERTION");
            // Old crates write "MIT/Apache-2.0".
            let licence = licence.replace(" / ", "/").replace('/', " OR ");
            let mut component = component(url, &package.name, &version, &licence);
            if let Some(checksum) = checksum(&lock, &package.name, &version) {
                component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
            }
            let mut uses: Vec<Value> = uses.iter().map(|url| json!(url)).collect();
            if package.name == CONNECTOR {
                component["type"] = json!("application");
                component["hashes"] =
                    json!([{ "alg": "SHA-256", "content": tools::sha256(&program.connector())? }]);
            }
            if package.name == BROKER {
                // The SBOM describes the release, whose root is the broker.
                let connector = self.0.iter().find(|(_, (it, _))| it.name == CONNECTOR);
                uses.extend(connector.map(|(url, _)| json!(url)));
                uses.extend(runtime.iter().map(|it| it["bom-ref"].clone()));
                main = component;
            } else {
                components.push(component);
            }
            dependencies.push(json!({ "ref": url, "dependsOn": uses }));
        }
        components.extend(runtime);
        main["type"] = json!("application");
        main["hashes"] = json!([{ "alg": "SHA-256", "content": tools::sha256(&program.path)? }]);
        main["properties"] = json!([
            { "name": "bifrust:commit", "value": release.commit.hash },
            { "name": "bifrust:target", "value": program.target() },
        ]);
        Ok(json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": { "timestamp": release.commit.time, "component": main },
            "components": components,
            "dependencies": dependencies,
        }))
    }

    /// The crates of others with their licences, and each text once with the crates that have it.
    pub(super) fn licences(&self, release: &Release<'_>) -> anyhow::Result<String> {
        let mut all =
            "The Rust crates of others in these programs, and their licences.\n\n".to_owned();
        let mut texts = BTreeMap::<String, BTreeSet<String>>::new();
        let own = &release.metadata.workspace_members;
        for (package, _) in self.0.values().filter(|(it, _)| !own.contains(&it.id)) {
            let name = format!("{} {}", package.name, package.version);
            let licence = package.license.as_deref().unwrap_or("see its text");
            let source = package.repository.as_deref().unwrap_or_default();
            writeln!(all, "{}", format!("{name}: {licence}  {source}").trim_end())?;
            let folder = package.manifest_path.parent().context("a manifest")?;
            let found = licence_texts(folder.as_std_path())?;
            if found.is_empty() && !package.authors.is_empty() {
                let authors = package.authors.join(", ");
                writeln!(all, "    has no licence file; authors: {authors}")?;
            }
            for text in found {
                texts.entry(text).or_default().insert(name.clone());
            }
        }
        for (text, names) in texts {
            let (names, line) = (Vec::from_iter(names).join(", "), "=".repeat(78));
            write!(all, "\n{line}\n{names}\n{line}\n\n{text}\n")?;
        }
        Ok(all)
    }
}

/// Depth, name and version in a line such as `2bytes v1.12.2 (*)`.
fn tree_line(line: &str) -> Option<(usize, &str, &str)> {
    let (depth, rest) = line.split_at(line.find(|char: char| !char.is_ascii_digit())?);
    let mut words = rest.split(' ');
    let name = words.next()?;
    Some((depth.parse().ok()?, name, words.next()?.strip_prefix('v')?))
}

fn url_of(package: &Package) -> String {
    let version = package.version.to_string().replace('+', "%2B");
    format!("pkg:cargo/{}@{version}", package.name)
}

fn component(url: &str, name: &str, version: &str, licence: &str) -> Value {
    json!({
        "type": "library", "bom-ref": url, "purl": url, "name": name, "version": version,
        "licenses": [{ "expression": licence }],
    })
}

/// The checksum of a downloaded crate in `Cargo.lock`.
fn checksum<'a>(lock: &'a str, name: &str, version: &str) -> Option<&'a str> {
    let head = format!("\nname = \"{name}\"\nversion = \"{version}\"\n");
    let entry = lock.split_once(&head)?.1.split("[[package]]").next()?;
    entry.split_once("checksum = \"")?.1.split('"').next()
}

/// What the Rust toolchain links into the program.
fn runtime_components(program: &Program) -> anyhow::Result<Vec<Value>> {
    let generic = |name: &str, version: &str, licence| {
        let url = format!("pkg:generic/{name}@{version}");
        component(&url, name, version, licence)
    };
    let rustc = tools::output(tools::command("rustc").args(["--version", "--verbose"]))?;
    let version = |label: &str| {
        let found = rustc.lines().find_map(|line| line.strip_prefix(label));
        found.with_context(|| format!("rustc --version --verbose has no line {label:?}"))
    };
    let rust = generic("rust-std", version("release: ")?, "MIT OR Apache-2.0");
    if !program.is_static {
        return Ok(vec![rust]);
    }
    let llvm = version("LLVM version: ")?;
    let unwind = generic("llvm-libunwind", llvm, "Apache-2.0 WITH LLVM-exception");
    let musl = generic("musl", &musl_version(program)?, "MIT");
    Ok(vec![rust, unwind, musl])
}

/// Reads the version from the C library that comes with the Rust toolchain.
fn musl_version(program: &Program) -> anyhow::Result<String> {
    let target = program.target();
    let library = tools::rust_folder(&format!("lib/rustlib/{target}/lib/self-contained/libc.a"))?;
    ensure!(
        library.exists(),
        "Rust's library for {target} is missing; run: rustup target add {target}"
    );
    let object = tools::output(
        tools::command("ar")
            .arg("p")
            .arg(&library)
            .arg("version.lo"),
    )?;
    let is_version = |text: &&str| {
        let mut parts = text.split('.');
        parts.clone().count() == 3 && parts.all(|part| part.parse::<u8>().is_ok())
    };
    let version = object.split('\0').find(is_version).map(str::to_owned);
    version.with_context(|| format!("{} does not state its version", library.display()))
}

/// The licence files of a crate, including those of code that it bundles.
fn licence_texts(folder: &Path) -> anyhow::Result<Vec<String>> {
    let mut texts = Vec::new();
    for name in tools::list(folder)? {
        let (path, name) = (folder.join(&name), name.to_lowercase());
        if path.is_dir() {
            if !NO_LICENCES_IN.contains(&name.as_str()) {
                texts.extend(licence_texts(&path)?);
            }
        } else if LICENCE_FILES.iter().any(|it| name.starts_with(it)) && !name.ends_with(".rs") {
            texts.push(tools::read(&path)?.replace('\r', "").trim_end().to_owned());
        }
    }
    Ok(texts)
}
