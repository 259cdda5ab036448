"""Scenarios that run the chart on a real Kubernetes. `scripts/pods.sh` starts them."""
