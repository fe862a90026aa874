"""MkDocs hooks that make a site of the repository's Markdown files as they are.

The site has the layout of the repository, so links need no rewriting. It has the pages at the root and in docs/, and
each file that they link to.
"""

import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
# A link to a relative path: its text and its path.
LINK = re.compile(r"\[([^\[\]]*)\]\(([^():#\s]+)(?:#[^()\s]*)?\)")


def docs() -> list[Path]:
    return sorted(ROOT.glob("docs/**/*.md"))


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def listed(nav: str | list[Any] | dict[str, Any]) -> list[str]:
    if isinstance(nav, str):
        return [nav]
    return [page for item in (nav.values() if isinstance(nav, dict) else nav) for page in listed(item)]


def on_config(config: MkDocsConfig) -> None:
    more = [name(page) for page in docs() if name(page) not in listed(config.nav)]
    if more:
        config.nav.append({"More": more})


def on_files(files: Files, config: MkDocsConfig) -> None:
    for file in [file for file in files if file.src_dir == config.docs_dir]:
        files.remove(file)
    waiting, found = [*ROOT.glob("*.md"), *docs()], set()
    while waiting:
        path = waiting.pop()
        # MkDocs reports the links to files that are left out here.
        if path in found or not path.is_file() or not path.is_relative_to(ROOT):
            continue
        found.add(path)
        files.append(File(name(path), str(ROOT), config.site_dir, config.use_directory_urls))
        if path.suffix == ".md":
            waiting += [(path.parent / to).resolve() for _, to in LINK.findall(path.read_text("utf-8"))]


def unescape(row: re.Match[str]) -> str:
    """In a table, code needs no backslash before a bar."""
    return re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0])


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Translates what repository hosts render and Python-Markdown does not."""
    folder = Path(page.file.abs_src_path).parent
    # A site has no listings of folders.
    markdown = LINK.sub(lambda link: link[1] if (folder / link[2]).is_dir() else link[0], markdown)
    # Words after the language of a code block, such as `sh run`.
    markdown = re.sub(r"^( *```\w+) .*$", r"\1", markdown, flags=re.MULTILINE)
    return re.sub(r"^\|.*$", unescape, markdown, flags=re.MULTILINE)
