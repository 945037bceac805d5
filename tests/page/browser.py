"""A page in the Chromium of this machine, driven by Playwright.

with open_page() as page:
    page.goto(url)
    page.click("text=Kill the leader")
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

FEW_FRAMES = "requestAnimationFrame = draw => setTimeout(() => draw(performance.now()), 50)"
"""A script that saves a page two thirds of its drawing."""
PATIENCE_MS = 60_000
expect.set_options(timeout=PATIENCE_MS)


@contextmanager
def open_browser() -> Iterator[Browser]:
    """Give a browser, which tests may share."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        yield browser
        browser.close()


@contextmanager
def new_page(
    browser: Browser, width: int = 1280, height: int = 800, offline: bool = False, **context: Any
) -> Iterator[Page]:
    """Give a page with a storage of its own. What went wrong in it is an error at the end.

    With `offline`, requests may fail. `context` is for Playwright's `new_context`.
    """
    complaints: list[str] = []

    def listen(message: ConsoleMessage) -> None:
        if message.type in {"error", "warning"} and not offline:
            complaints.append(message.text)

    with browser.new_context(viewport={"width": width, "height": height}, **context) as tabs:
        tabs.set_default_timeout(PATIENCE_MS)
        tabs.on("console", listen)
        tabs.on("weberror", lambda failure: complaints.append(str(failure.error.stack)))
        yield tabs.new_page()
    assert complaints == [], complaints


@contextmanager
def open_page(width: int = 1280, height: int = 800, **context: Any) -> Iterator[Page]:
    """Give a page in a browser of its own."""
    with open_browser() as browser, new_page(browser, width, height, **context) as page:
        yield page
