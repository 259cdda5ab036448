"""OpenTofu keeps its state and its lock in Scatter."""

import random

from guide import Shell, example
from servers import SCATTER, Cluster

APPLY = "tofu apply -auto-approve -no-color"
WAITING = """
resource "terraform_data" "waiting" {
  provisioner "local-exec" { command = "until [ -e proceed ]; do sleep 0.1; done" }
}
"""
LARGE = """
output "large" {
  value     = file("large.txt")
  sensitive = true
}
"""


def test_apply_lock_and_workspaces(cluster: Cluster, shell: Shell) -> None:
    shell.write("main.tf", example("OpenTofu", "hcl"))
    assert '"terraform_version"' in shell.output(example("OpenTofu", "sh"))

    cluster.split("tofu/demo/.lockinfo")
    shell.write("waiting.tf", WAITING)
    first = shell.spawn(APPLY)
    first.expect("Executing:")
    cluster.disturb("tofu/demo/.lock")
    assert "Error acquiring the state lock" in shell.failure(APPLY)
    shell.write("proceed", "")
    assert first.wait() == 0
    assert "No changes" in shell.output(APPLY)

    cluster.split("tofu/demo-env:g")
    for name in ("blue", "green"):
        assert "2 added" in shell.output(f"tofu workspace new {name}; {APPLY}")
    assert set(shell.output("tofu workspace list").split()) == {"default", "blue", "*", "green"}
    shell.output("tofu workspace delete -force blue")
    assert set(shell.output("tofu workspace list").split()) == {"default", "*", "green"}


def test_a_large_state_survives_backup_and_restore(cluster: Cluster, shell: Shell) -> None:
    text = random.Random(0).randbytes(800_000).hex()
    shell.write("large.txt", text)
    shell.write("main.tf", example("OpenTofu", "hcl") + LARGE)
    shell.output(f"tofu init; {APPLY}")
    chunks = SCATTER.call("GET kv/tofu/demo/tfstate.?keys").body
    cluster.disturb(chunks[1])
    # The backup includes a held lock, which must be free once its lock delay has passed after the restore.
    shell.write("waiting.tf", WAITING)
    interrupted = shell.spawn(APPLY)
    interrupted.expect("Executing:")
    shell.run("backup", "create", "backups")
    interrupted.kill()
    cluster.close()

    with Cluster(shell.directory / "restored") as restored:
        restored.launch()
        assert SCATTER.call("GET kv/tofu/demo").status == 404
        shell.run("restore", "backups")
        assert shell.output("tofu output -raw large") == text
        assert "1 added, 0 changed" in shell.output(f"touch proceed; {APPLY} -lock-timeout=2m")
