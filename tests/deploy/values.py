#!/usr/bin/env python3
"""Renders the chart with values that earlier charts took. It needs only Helm: see README.md."""

import subprocess
import tempfile
from pathlib import Path

import yaml
from chart import LAST_RELEASE, unpack_chart
from containers import DEPLOY

CHART = DEPLOY / "helm"


def render(chart: Path, flags: str = "", file: str = "") -> subprocess.CompletedProcess[str]:
    command = ["helm", "template", str(chart), "--values", "-", *flags.split()]
    return subprocess.run(command, input=file, text=True, capture_output=True, check=False)


def objects(rendered: subprocess.CompletedProcess[str], *kinds: str) -> list[dict]:
    assert rendered.returncode == 0, rendered.stderr
    return [found for found in yaml.safe_load_all(rendered.stdout) if found and found["kind"] in kinds]


def images(rendered: subprocess.CompletedProcess[str]) -> set[str]:
    return {found["spec"]["template"]["spec"]["containers"][0]["image"] for found in objects(rendered, "Deployment", "StatefulSet", "Job")}


def ports(chart: Path, flags: str = "") -> dict[str, list[dict]]:
    return {service["metadata"]["name"]: service["spec"]["ports"] for service in objects(render(chart, flags), "Service")}


def a_tag_arrives_exactly_or_is_refused() -> None:
    for tag in "0", "42", "20270101", "20270101120000", str(2**53 - 1):
        assert images(render(CHART, f"--set image.repository=r,image.tag={tag}")) == {f"r:{tag}"}, tag
        assert images(render(CHART, file=f"image: {{ repository: r, tag: {tag} }}")) == {f"r:{tag}"}, tag
    for tag in "1.10", "007", str(2**53 + 1), "123456789012345678901234":
        assert images(render(CHART, f"--set image.repository=r,image.tag={tag}")) == {f"r:{tag}"}, tag
        assert images(render(CHART, file=f"image: {{ repository: r, tag: '{tag}' }}")) == {f"r:{tag}"}, tag
    for tag in "1.10", "-1", str(2**53 + 1), "1234e56":
        refused = render(CHART, file=f"image: {{ repository: r, tag: {tag} }}")
        assert refused.returncode != 0 and "tag" in refused.stderr, tag
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
    for flags in "--set image.repository=r", "--set image.repository=r,image.tag=":
        assert images(render(CHART, flags)) == {f"r:{version}"}, flags


def the_ports_have_the_names_of_the_last_release() -> None:
    with tempfile.TemporaryDirectory() as work:
        assert ports(CHART) == ports(unpack_chart(LAST_RELEASE, Path(work)) / "deploy/helm")


if __name__ == "__main__":
    for test in a_tag_arrives_exactly_or_is_refused, the_ports_have_the_names_of_the_last_release:
        test()
        print(f"{test.__name__} holds", flush=True)
