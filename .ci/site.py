#!/usr/bin/env python3
"""Builds the book into target/site with mdBook, and checks its links.

The book has the layout of the repository, so a relative link works both on GitHub and in the book. A link to a file
that is not a page, such as a program, leads to a copy of it in plain text.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[1]
SUMMARY = ROOT / "docs/SUMMARY.md"
SITE = ROOT / "target/site"
IMAGES = (".png", ".svg")
LOCAL_LINK = re.compile(r"\[(?P<text>[^][]*)\]\((?P<path>[^():#\s]+)(?P<anchor>#[^)]*)?\)")


def copy(file, to):
    to.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(file, to)


def copy_page(page, pages, src):
    def adapt(link):
        target = (page.parent / link["path"]).resolve()
        if target.is_dir():
            return f"[{link['text']}]({link['path']}/README.md)" if target / "README.md" in pages else link["text"]
        if target == SUMMARY:
            return f"[{link['text']}]({os.path.relpath(ROOT / 'toc.html', page.parent)})"
        if target in pages or target.suffix in IMAGES or not target.exists():
            return link[0]
        if subprocess.run(["git", "check-ignore", "--quiet", target], cwd=ROOT).returncode == 0 or ".git" in target.parts:
            sys.exit(f"{page}: link to a file that is not in the repository: {link['path']}")
        # Browsers download files of unknown types, and mdBook replaces ".md" anywhere in a link.
        plain = target.with_name(f"{target.name.removesuffix('.md')}.txt")
        copy(target, src / plain.relative_to(ROOT))
        return f"[{link['text']}]({os.path.relpath(plain, page.parent)})"

    to = src / page.relative_to(ROOT)
    to.parent.mkdir(parents=True, exist_ok=True)
    to.write_text(LOCAL_LINK.sub(adapt, page.read_text()))


def build(pages):
    """Returns mdBook's warnings. They report text that is missing in the book, such as a <word> taken for HTML."""
    with tempfile.TemporaryDirectory() as book:
        src = Path(book) / "src"
        copy(ROOT / "docs/book.toml", Path(book) / "book.toml")
        for image in (file for file in ROOT.glob("docs/**/*") if file.suffix in IMAGES):
            copy(image, src / image.relative_to(ROOT))
        for page in pages:
            copy_page(page, pages, src)
        from_root = lambda link: f"[{link['text']}]({os.path.normpath('docs/' + link['path'])})"
        (src / "SUMMARY.md").write_text(LOCAL_LINK.sub(from_root, SUMMARY.read_text()))
        run = subprocess.run(["mdbook", "build", book, "--dest-dir", SITE], stderr=subprocess.PIPE, text=True)
    if run.returncode != 0:
        sys.exit(run.stderr)
    return [line.strip() for line in run.stderr.splitlines() if "WARN" in line or "ERROR" in line]


def broken_links():
    texts = {page.resolve(): page.read_text() for page in SITE.rglob("*.html") if page.name != "404.html"}
    for page, text in texts.items():
        for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^":]+)"', text):
            path, _, anchor = unquote(html.unescape(link)).partition("#")
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (anchor and target in texts and f'id="{anchor}"' not in texts[target]):
                yield f"{os.path.relpath(page, SITE.resolve())}: broken link: {link}"


def main():
    if not shutil.which("mdbook"):
        return "mdbook is missing; run: cargo install --locked mdbook, or: micromamba install -c conda-forge mdbook"
    pages = {(SUMMARY.parent / link["path"]).resolve() for link in LOCAL_LINK.finditer(SUMMARY.read_text())}
    errors = [f"{page}: not in {SUMMARY.name}" for page in sorted(set(ROOT.glob("docs/**/*.md")) - pages - {SUMMARY})]
    errors += [f"{page}: in {SUMMARY.name}, but missing" for page in pages if not page.exists()]
    if errors := errors or [*build(pages), *broken_links()]:
        return "\n".join(errors)
    print(f"{len(pages)} pages: {os.path.relpath(SITE)}/index.html")
    return 0


if __name__ == "__main__":
    sys.exit(main())
