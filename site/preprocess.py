"""An mdBook preprocessor, so that the pages of docs/ need nothing that only a site understands.

* A linked file or folder outside of docs/ becomes a page below `repository/`, and so do the files that it links to. So
  the site needs no address of the repository.
* A link to a folder leads to its README.md, which mdBook names index.html.
* SUMMARY.md becomes a page, and each of its groups without a file gets a page that lists its chapters.
* A code block with a file name after its language gets that name as a caption.
"""

import json
import os
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
# Code is matched first, so that nothing in it counts as a link.
CODE_OR_LINK = re.compile(r"^```.*?^```|`[^`\n]*`|\]\((?P<path>[^):#\s]+)(?=[)#])", re.S | re.M)
NAMED_BLOCK = re.compile(r"\A(```\w+) (\S+)\n")


def site_path(file):
    """The path of a file of the repository among the sources of the site."""
    if file.name == "README.md":
        file = file.with_name("index.md")
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS)
    return pathlib.Path("repository", str(file.relative_to(ROOT)).removesuffix(".md") + ".md")


def rewrite(text, file, outside):
    """Returns the text of a page with the links of the site. Appends new targets outside of docs/ to `outside`."""

    def replace(match):
        if not match["path"]:
            return NAMED_BLOCK.sub(r"File `\2`:\n\n\1\n", match[0])
        target = (file.parent / match["path"]).resolve()
        if (target / "README.md").is_file():
            target /= "README.md"
        if not target.exists() or not target.is_relative_to(ROOT):
            raise SystemExit(f"{file}: the link {match['path']} leads to nothing in the repository")
        if not target.is_relative_to(DOCS) and target not in outside:
            outside.append(target)
        return "](" + os.path.relpath(site_path(target), site_path(file).parent)

    return CODE_OR_LINK.sub(replace, text)


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def new_chapter(name, path, content, number, sub_items=()):
    fields = {"name": name, "path": path, "source_path": path, "content": content, "number": number}
    return {"Chapter": {**fields, "sub_items": sub_items, "parent_names": []}}


def as_markdown(file):
    """The text of a page that shows a file or a folder."""
    title = f"# {file.relative_to(ROOT)}\n\n"
    if file.is_dir():
        return title + "".join(f"* [{own.name}]({file.name}/{own.name})\n" for own in sorted(file.iterdir()))
    text = file.read_text()
    return text if file.suffix == ".md" else f"{title}```{file.suffix[1:]}\n{text.rstrip()}\n```\n"


def main():
    _, book = json.load(sys.stdin)
    items, outside = book["items"], []
    contents = re.sub(r"\[(.*)\]\(\)", r"\1", (DOCS / "SUMMARY.md").read_text()).replace("\n# ", "\n## ")
    items.insert(1, new_chapter("All pages", "SUMMARY.md", contents, None))
    for chapter in chapters(items):
        if chapter["path"]:
            chapter["content"] = rewrite(chapter["content"], DOCS / chapter["path"], outside)
    # `outside` grows during this loop.
    pages = {file: rewrite(as_markdown(file), file, outside) for file in outside}
    # mdBook nests the sidebar by the numbers of the chapters.
    files = [
        new_chapter(str(file.relative_to(ROOT)), str(site_path(file)), pages[file], [len(items), at])
        for at, file in enumerate(sorted(pages), 1)
    ]
    items.append(new_chapter("Files of the repository", None, "", [len(items)], files))
    for group in chapters(items):
        if not group["path"]:
            links = "".join(f"* [{own['name']}]({own['path']})\n" for own in chapters(group["sub_items"]))
            path = group["name"].lower().replace(" ", "-") + ".md"
            group.update(path=path, source_path=path, content=f"# {group['name']}\n\n{links}")
    json.dump(book, sys.stdout)


# mdBook first asks with arguments whether a renderer is supported. The exit code 0 means yes.
if __name__ == "__main__" and len(sys.argv) == 1:
    main()
