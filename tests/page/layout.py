"""A check of the page's layout at five window sizes. PICTURES=DIR keeps a picture of each."""

import os
from pathlib import Path

SIZES = (1366, 650), (390, 720), (390, 664), (360, 640), (844, 390)
FRAME = "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))"
FAULTS = Path(__file__).with_suffix(".js").read_text()


def layout_faults(page, view, *, menus=False, may_scroll=False):
    """Return what is covered, off the screen or out of place; with `menus`, also with each menu."""
    faults = []

    def look(what):
        page.evaluate(FRAME)
        faults.extend(f"{what}: {fault}" for fault in page.evaluate(FAULTS, may_scroll))
        if "PICTURES" in os.environ and what[-2:] not in {"n2", "n3", "n5"}:
            page.screenshot(path=f"{os.environ['PICTURES']}/{what}.png", animations="disabled")

    for width, height in SIZES:
        page.set_viewport_size({"width": width, "height": height})
        look(f"{view}-{width}x{height}")
        for number in range(1, page.locator(".node").count() + 1) if menus else ():
            page.keyboard.press(str(number))
            look(f"{view}-{width}x{height}-n{number}")
            page.keyboard.press("Escape")
    return faults
