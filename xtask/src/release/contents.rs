//! The contents of the archive. The Debian package and the image take their files from there.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use super::linked::Linked;
use super::program::{BROKER, CONNECTOR, Program};
use super::{Release, tools};

/// The files of the repository that are shipped under their own paths, so that links between them hold.
const SHIPPED: [&str; 5] = [
    "LICENSE",
    "docs",
    "tests/guarantees.md",
    "tests/reports",
    "deploy",
];

/// Shells, and the names under which they look for a completion script.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bifrust.bash"),
    ("zsh", "_bifrust"),
    ("fish", "bifrust.fish"),
];

pub(super) fn gather(release: &Release<'_>, program: &Program, to: &Path) -> anyhow::Result<()> {
    for (path, name) in [
        (program.path.clone(), BROKER),
        (program.connector(), CONNECTOR),
    ] {
        let copy = to.join(name);
        tools::copy(&path, &copy)?;
        tools::make_executable(&copy)?;
        tools::output(
            program
                .command(&copy)?
                .args(["man", "--to"])
                .arg(to.join("man")),
        )?;
        let unit = format!("{name}.service");
        let text = tools::read(&release.root.join("deploy/debian").join(&unit))?;
        // /usr/bin belongs to the package manager.
        tools::write(
            &to.join(unit),
            text.replace("/usr/bin/bifrust", "/usr/local/bin/bifrust"),
        )?;
    }
    let copy = to.join(BROKER);
    for (shell, name) in COMPLETIONS {
        let script = tools::output(program.command(&copy)?.args(["completion", shell]))?;
        tools::write(&to.join("completion").join(name), script)?;
    }
    for name in shipped(release.root)? {
        tools::copy(&release.root.join(&name), &to.join(&name))?;
    }
    let debian = release.root.join("deploy/debian");
    tools::copy(&debian.join("bifrust.toml"), &to.join("bifrust.toml"))?;
    add_context_of_image(&to.join("deploy/image"))?;
    let linked = Linked::into_program(release, program)?;
    let sbom = linked.sbom(release, program)?;
    tools::write(&to.join("sbom.cdx.json"), format!("{sbom:#}\n"))?;
    tools::write(&to.join("licenses/crates.txt"), linked.licences(release)?)?;
    add_other_licences(program, &to.join("licenses"))
}

/// The files of [`SHIPPED`] and the pages at the top. In a clone, these are only the files that Git tracks.
fn shipped(root: &Path) -> anyhow::Result<Vec<String>> {
    let is_shipped = |name: &String| {
        let is_page =
            !name.contains('/') && Path::new(name).extension().is_some_and(|it| it == "md");
        is_page
            || SHIPPED.iter().any(|it| Path::new(name).starts_with(it))
                && !name.starts_with("deploy/debian/")
    };
    let mut files = Vec::new();
    if super::commit::is_clone(root) {
        let listed = tools::output(
            tools::command("git")
                .args(["ls-files", "-z"])
                .current_dir(root),
        )?;
        files.extend(listed.split_terminator('\0').map(str::to_owned));
    } else {
        let mut open = tools::list(root)?;
        open.retain(|it| root.join(it).is_file() && !SHIPPED.contains(&it.as_str()));
        open.extend(SHIPPED.map(str::to_owned));
        while let Some(name) = open.pop() {
            if root.join(&name).is_dir() {
                // The file .env beside a compose file has secrets.
                let inside = tools::list(&root.join(&name))?
                    .into_iter()
                    .filter(|it| it != ".env");
                open.extend(inside.map(|it| format!("{name}/{it}")));
            } else {
                files.push(name);
            }
        }
    }
    files.retain(is_shipped);
    Ok(files)
}

/// Adds what the Dockerfile copies and the repository does not have.
fn add_context_of_image(folder: &Path) -> anyhow::Result<()> {
    let mut bundle = String::new();
    let authorities = Path::new(tools::AUTHORITIES);
    for name in tools::list(authorities)? {
        bundle += tools::read(&authorities.join(name))?.trim_end();
        bundle.push('\n');
    }
    tools::write(&folder.join("ca-certificates.crt"), bundle)?;
    fs::create_dir(folder.join("data")).context("cannot create the data folder of the image")
}

fn add_other_licences(program: &Program, to: &Path) -> anyhow::Result<()> {
    let rust = tools::rust_folder("share/doc/rust")?;
    tools::copy(&rust.join("COPYRIGHT-library.html"), &to.join("rust.html"))?;
    let of_debian = |package: &str| {
        let file = format!("/usr/share/doc/{package}/copyright");
        tools::need(&file, package)?;
        tools::copy(Path::new(&file), &to.join(format!("{package}.txt")))
    };
    of_debian("ca-certificates")?;
    if program.is_static {
        of_debian("musl")?;
        let text = |name| tools::read(&rust.join("licenses").join(name));
        let both = text("Apache-2.0.txt")? + "\n" + &text("LLVM-exception.txt")?;
        tools::write(&to.join("llvm-libunwind.txt"), both)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_ships_its_pages_and_no_secret() {
        let root = tempfile::tempdir().unwrap();
        let wanted = [
            "LICENSE",
            "README.md",
            "deploy/a/b",
            "docs/a.png",
            "tests/guarantees.md",
            "tests/reports/a",
        ];
        for name in wanted.iter().chain(&[
            "Cargo.toml",
            "crates/a.md",
            "deploy/a/.env",
            "deploy/debian/a",
        ]) {
            tools::write(&root.path().join(name), "").unwrap();
        }
        let mut found = shipped(root.path()).unwrap();
        found.sort();
        assert_eq!(found, wanted);
    }
}
