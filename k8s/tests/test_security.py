"""Scans the chart's objects with checkov."""

import logging
from fnmatch import fnmatch
from pathlib import Path

from checkov.kubernetes.runner import Runner
from checkov.runner_filter import RunnerFilter

from chart import SETS, rendered

# These sets deliberately remove fields that checkov requires, or add their own containers.
SKIPPED_SETS = ("everything-off", "merged")

# The reason for each accepted finding, keyed by check ID and a "set/object" pattern.
EXCEPTIONS = {
    ("CKV_K8S_11", "*"): "a CPU limit pauses a program for up to 100 ms at a time, which causes leader changes",
    ("CKV_K8S_15", "*"): "tags are immutable versions; users who build their own images set image.pullPolicy",
    ("CKV_K8S_43", "*"): "digests are only known after a push; users can set image.digest",
    ("CKV_K8S_40", "openshift/*"): "OpenShift assigns high user IDs to each namespace",
    ("CKV_K8S_35", "s3/CronJob.*"): "S3 clients read their keys from environment variables",
    ("CKV_K8S_8", "*/Pod.*-test*"): "the test pod runs to completion",
    ("CKV_K8S_9", "*/Pod.*-test*"): "the test pod serves no requests",
    ("CKV2_K8S_6", "*/Pod.*-test*"): "the test pod opens no port",
    ("CKV2_K8S_6", "*/Pod.*-drain*"): "scatterctl opens no port",
    ("CKV2_K8S_6", "*/Pod.*-ok-to-stop*"): "scatterctl opens no port",
}


def test_checkov_reports_only_accepted_findings(tmp_path: Path) -> None:
    for name, values in SETS.items():
        if name not in SKIPPED_SETS:
            (tmp_path / f"{name}.yaml").write_text(rendered(values))
    logging.disable()
    # Use the runner directly, because checkov's command line contacts its vendor's servers.
    report = Runner().run(root_folder=str(tmp_path), runner_filter=RunnerFilter(framework=["kubernetes"]))
    logging.disable(logging.NOTSET)
    assert report.passed_checks
    assert not report.parsing_errors
    used = set()
    for check in report.failed_checks:
        where = f"{Path(check.file_path).stem}/{check.resource}"
        known = [each for each in EXCEPTIONS if each[0] == check.check_id and fnmatch(where, each[1])]
        assert known, f"{check.check_id}, {check.check_name}: {where}"
        used.update(known)
    assert used == EXCEPTIONS.keys(), "an exception is no longer needed"
