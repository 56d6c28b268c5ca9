"""Draws the comparison with OpenBao from the benchmark's results, as an SVG file.

    chart.py RESULTS.json CHART.svg
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Comparison:
    label: str
    # The names that src/transit.rs gives to the two samples and to their ratio. `{}` stands for the system.
    sample: str
    ratio: str


PANELS = {
    "64 calls in flight": [
        Comparison("encrypt at the leader", "{}, Transit: encrypt, leader, 64", "encrypt_vs_openbao_64"),
        Comparison("encrypt at a follower", "{}, Transit: encrypt, follower, 64", "follower_encrypt_vs_openbao_64"),
        Comparison("sign with P-256", "{}, Transit: sign with P-256, leader, 64", "sign_vs_openbao_64"),
        Comparison("create an AES key", "{}, Transit: create key, leader, 64", "writes_vs_openbao_64"),
    ],
    "One call at a time": [
        Comparison("encrypt at the leader", "{}, Transit: encrypt, leader, 1", "encrypt_vs_openbao_1"),
        Comparison("encrypt at a follower", "{}, Transit: encrypt, follower, 1", "follower_encrypt_vs_openbao_1"),
        Comparison("encrypt at the leader, stale", "{}, stale, Transit: encrypt, leader, 1", "stale_encrypt_vs_openbao_1"),
        Comparison("encrypt at a follower, stale", "{}, stale, Transit: encrypt, follower, 1", "stale_follower_vs_openbao_1"),
        Comparison("create an AES key", "{}, Transit: create key, leader, 1", "writes_vs_openbao_1"),
    ],
}
SYSTEMS = ("Claviger", "OpenBao")

# In pixels.
WIDTH = 760
MARGIN = 20
BAR_LEFT = 240
BAR_WIDTH_MAX = 390
BAR_HEIGHT = 15
ROW_HEIGHT = 42

# The chart has its own background, because a page's theme can differ from the browser's.
STYLE = """
text { font: 13px sans-serif; fill: #1f2328 }
.heading { font-weight: bold }
.background { fill: #ffffff; stroke: #d0d7de }
.Claviger { fill: #0b69c7 }
.OpenBao { fill: #d98a1f }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .background { fill: #161b22; stroke: #3d444d }
  .Claviger { fill: #58a6ff }
}
"""


def draw_text(x: float, y: float, text: str, anchor: str = "start", style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" class="{style}">{text}</text>'


def draw_bar(x: float, y: float, width: float, system: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.1f}" height="{BAR_HEIGHT - 1}" class="{system}"/>'


def read_rate(results: dict[str, Any], comparison: Comparison, system: str) -> float:
    return float(results["samples"][comparison.sample.format(system)]["rate"])


def draw_comparison(results: dict[str, Any], comparison: Comparison, top: int, rate_max: float) -> list[str]:
    middle = top + BAR_HEIGHT + 4
    shapes = [draw_text(MARGIN, middle, comparison.label)]

    for row, system in enumerate(SYSTEMS):
        rate = read_rate(results, comparison, system)
        width = BAR_WIDTH_MAX * rate / rate_max
        y = top + row * BAR_HEIGHT
        shapes.append(draw_bar(BAR_LEFT, y, width, system))
        shapes.append(draw_text(BAR_LEFT + width + 6, y + 12, f"{rate:,.0f}"))

    # A ratio just below its aim must not be rounded up to it.
    ratio = results["ratios"][comparison.ratio]
    decimals = 2 if ratio["value"] < ratio["aim"] <= round(ratio["value"], 1) else 1
    shapes.append(draw_text(WIDTH - MARGIN, middle, f"{ratio['value']:.{decimals}f}×", anchor="end"))
    return shapes


def draw_chart(results: dict[str, Any]) -> str:
    title = "Transit calls per second"
    shapes = [draw_text(MARGIN, 30, title, style="heading")]
    for column, system in enumerate(SYSTEMS):
        x = BAR_LEFT + column * 100
        shapes += [draw_bar(x, 18, BAR_HEIGHT - 1, system), draw_text(x + 20, 30, system)]
    shapes.append(draw_text(WIDTH - MARGIN, 30, "ratio", anchor="end", style="heading"))

    # All bars share one scale.
    rate_max = max(read_rate(results, comparison, system) for panel in PANELS.values() for comparison in panel for system in SYSTEMS)
    y = 44
    for heading, panel in PANELS.items():
        shapes.append(draw_text(MARGIN, y + 20, heading, style="heading"))
        y += 30
        for comparison in panel:
            shapes += draw_comparison(results, comparison, y, rate_max)
            y += ROW_HEIGHT

    height = y + 6
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        "<!-- tools/bench/chart.py writes this file. -->",
        f"<title>{title}</title>",
        f"<style>{STYLE}</style>",
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" class="background"/>',
        *shapes,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def main(results_file: Path, chart_file: Path) -> None:
    results = json.loads(results_file.read_text(encoding="utf-8"))
    try:
        chart = draw_chart(results)
    except KeyError as name:
        sys.exit(f"chart: {results_file} has no result named {name}; run `make bench ONLY=openbao`")

    chart_file.write_text(chart, encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))
