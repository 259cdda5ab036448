"""What checkov finds in the objects that the chart makes."""

import logging
from fnmatch import fnmatch
from pathlib import Path

from checkov.kubernetes.runner import Runner
from checkov.runner_filter import RunnerFilter

from chart import SETS, rendered

# Here users took out what checkov asks for, or put something in.
OF_USERS = ("everything-off", "merged")

# By check, and by set of values and object, why it is as it is.
EXCEPTIONS = {
    (
        "CKV_K8S_11",
        "*",
    ): "a limit of the processor stops a program for up to 100 ms at a time: leaders would lose their groups",
    (
        "CKV_K8S_15",
        "*",
    ): "tags are versions, which never change; whoever builds images of his own sets image.pullPolicy",
    ("CKV_K8S_43", "*"): "digests are known to whoever has pushed the images; image.digest takes them",
    ("CKV_K8S_40", "openshift/*"): "OpenShift gives each namespace users of its own, with high numbers",
    ("CKV_K8S_8", "*/Pod.*-test*"): "the test ends by itself",
    ("CKV_K8S_9", "*/Pod.*-test*"): "the test serves nobody",
    ("CKV2_K8S_6", "*/Pod.*-test*"): "the test listens nowhere",
    ("CKV2_K8S_6", "*/Pod.*-drain*"): "scatterctl listens nowhere",
}


def test_checkov_finds_nothing_but_what_is_explained(tmp_path: Path) -> None:
    for name, values in SETS.items():
        if name not in OF_USERS:
            (tmp_path / f"{name}.yaml").write_text(rendered(values))
    logging.disable()
    # The command line would ask its maker's servers; the runner asks nobody.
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
    assert used == EXCEPTIONS.keys(), "an exception is needed no longer"
