"""Plays the only host of an API server, and its kubelet: pods run in name alone."""

from collections.abc import Callable

from api_server import ApiServer


def is_ready(pod: dict) -> bool:
    conditions = pod.get("status", {}).get("conditions", [])
    return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)


class Host:
    def __init__(self, server: ApiServer) -> None:
        self.server, self.addresses = server, 0
        server.request("POST", "/api/v1/nodes", {"metadata": {"name": "host"}})

    def work(self, namespace: str, starts: Callable[[dict], bool]) -> list[tuple[str, str]]:
        """Does what is to be done now in a namespace. Returns which pods ended, and which became ready."""
        done = []
        pods = f"/api/v1/namespaces/{namespace}/pods"
        for pod in self.server.items(pods):
            name = pod["metadata"]["name"]
            if "deletionTimestamp" in pod["metadata"]:
                self.server.request("DELETE", f"{pods}/{name}", {"gracePeriodSeconds": 0})
                done.append(("ended", name))
            elif "nodeName" not in pod["spec"]:
                binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": "host"}}
                self.server.request("POST", f"{pods}/{name}/binding", binding)
            elif not is_ready(pod) and starts(pod):
                self.addresses += 1
                address = f"10.1.{self.addresses // 250}.{self.addresses % 250 + 1}"
                ready = {"type": "Ready", "status": "True"}
                status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
                self.server.request("PATCH", f"{pods}/{name}/status", {"status": status})
                done.append(("ready", name))
        return done
