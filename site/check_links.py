"""Checks a built site: each link, image and script leads to a file inside the site, and each anchor exists.

Links to other hosts are not followed.
"""

import argparse
import html.parser
import pathlib
import sys
import urllib.parse


class Page(html.parser.HTMLParser):
    """The link targets and the anchors of an HTML file."""

    def __init__(self, path):
        super().__init__()
        self.links, self.anchors = set(), {""}
        self.feed(path.read_text())

    def handle_starttag(self, tag, attributes):
        for name, value in attributes:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src") and tag != "base":
                self.links.add(value or "")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    site = parser.parse_args().folder.resolve()
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    checked = broken = 0
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urllib.parse.urlsplit(urllib.parse.unquote(link))
            if url.scheme or url.netloc:
                continue
            checked += 1
            target = (path.parent / url.path).resolve() if url.path else path
            has_anchor = target not in pages or url.fragment in pages[target].anchors
            if not (target.is_relative_to(site) and target.is_file() and has_anchor):
                print(f"{path.relative_to(site)}: the link {link} is broken")
                broken += 1
    print(f"site: {len(pages)} pages, {checked} links, {broken} broken")
    return broken > 0 or checked == 0


if __name__ == "__main__":
    sys.exit(main())
