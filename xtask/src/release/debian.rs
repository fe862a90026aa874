//! The Debian package, from the contents of the archive and `deploy/debian`.

use std::path::Path;

use super::program::Program;
use super::{Release, tools};

const DOCS: &str = "usr/share/doc/bifrust";
const MAN: &str = "usr/share/man/man1";

/// Where the package puts files of the archive. Files without a line go to [`DOCS`].
const PLACES: [(&str, &str); 7] = [
    ("bifrust", "usr/bin/bifrust"),
    ("bifrust-connect", "usr/bin/bifrust-connect"),
    ("bifrust.toml", "usr/share/bifrust/bifrust.toml"),
    ("man", MAN),
    (
        "completion/bifrust.bash",
        "usr/share/bash-completion/completions/bifrust",
    ),
    (
        "completion/_bifrust",
        "usr/share/zsh/vendor-completions/_bifrust",
    ),
    (
        "completion/bifrust.fish",
        "usr/share/fish/vendor_completions.d/bifrust.fish",
    ),
];

/// Lays the package out in the folder `tree`, and writes it to the release's folder.
pub(super) fn write(
    release: &Release<'_>,
    program: &Program,
    contents: &Path,
    tree: &Path,
) -> anyhow::Result<()> {
    let source = release.root.join("deploy/debian");
    lay_out(contents, &source, tree)?;
    let sizes = shell(tree, "find . -type f -printf '%s\\n'")?;
    let sizes = sizes.lines().filter_map(|size| size.parse::<u64>().ok());
    let kib: u64 = sizes.map(|bytes| bytes.div_ceil(1024)).sum();
    let sums = shell(tree, "find lib usr -type f | sort | xargs -d '\\n' md5sum")?;
    tools::write(&tree.join("DEBIAN/md5sums"), sums)?;
    for name in ["preinst", "postinst", "prerm", "postrm"] {
        let script = tree.join("DEBIAN").join(name);
        tools::copy(&source.join(name), &script)?;
        tools::make_executable(&script)?;
    }
    let version = release.commit.package_version();
    let architecture = program.architecture.debian;
    let libraries = if program.is_static {
        ""
    } else {
        ", libc6, libgcc-s1"
    };
    let control = tools::read(&source.join("control"))?
        .replace("@VERSION@", &version)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@KIB@", &kib.to_string())
        .replace("@LIBRARIES@", libraries);
    tools::write(&tree.join("DEBIAN/control"), control)?;
    // Neither the umask nor the clock of this machine may show in the package.
    let seconds = release.commit.seconds;
    shell(
        tree,
        &format!("chmod -R u=rwX,go=rX,a-s . && find . -exec touch -d @{seconds} {{}} +"),
    )?;
    let name = format!("bifrust_{version}_{architecture}.deb");
    let mut dpkg = tools::command("dpkg-deb");
    dpkg.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]);
    dpkg.arg(tree).arg(release.out.join(name));
    tools::output(dpkg.env("SOURCE_DATE_EPOCH", seconds.to_string())).map(drop)
}

fn lay_out(contents: &Path, source: &Path, tree: &Path) -> anyhow::Result<()> {
    for (name, place) in PLACES {
        tools::copy(&contents.join(name), &tree.join(place))?;
    }
    // postinst writes the config into it.
    std::fs::create_dir_all(tree.join("etc/bifrust"))?;
    shell(&tree.join(MAN), "gzip -9n -- *")?;
    // Debian 12 expects units below /lib; later versions find them there too.
    let names = ["bifrust.service", "bifrust-connect.service"];
    let units = tree.join("lib/systemd/system");
    for unit in names {
        tools::copy(&source.join(unit), &units.join(unit))?;
    }
    let docs = tree.join(DOCS);
    for name in tools::list(contents)? {
        let mut placed = PLACES.iter().map(|(placed, _)| Path::new(placed));
        if !names.contains(&&*name) && !placed.any(|placed| placed.starts_with(&name)) {
            tools::copy(&contents.join(&name), &docs.join(&name))?;
        }
    }
    // The image is built from the archive only.
    tools::remove_folder(&docs.join("deploy/image"))?;
    tools::copy(&contents.join("LICENSE"), &docs.join("copyright"))
}

fn shell(folder: &Path, script: &str) -> anyhow::Result<String> {
    tools::output(
        tools::command("sh")
            .args(["-c", script])
            .current_dir(folder),
    )
}
