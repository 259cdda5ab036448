#!/usr/bin/env bash
# Runs Prometheus beside the cluster of `make run`, with the alerts in k8s/chart/alerts, until Ctrl-C. It listens only
# on 127.0.0.1, and deletes its data when it exits.
#
#   SECURE           as for scripts/run.sh (default: 1 if the cluster has certificates and rejects plain HTTP)
#   RUN_DATA         as for scripts/run.sh; determines which nodes are scraped (default: data)
#   RUN_PORT_OFFSET  as for scripts/run.sh; also added to Prometheus' port 9090 (default: 0)
set -euo pipefail
cd "$(dirname "$0")/.."
offset=${RUN_PORT_OFFSET:-0}
address=127.0.0.1:$((9090 + offset))
if curl -s -o /dev/null "http://$address/"; then
    echo "monitor: something else listens on $address; see RUN_PORT_OFFSET in scripts/monitor.sh" >&2
    exit 1
fi
prometheus=$(scripts/tools.sh prometheus)
scratch=$(mktemp -d)
pid=

finish() {
    [ -z "$pid" ] || { kill "$pid" 2>/dev/null && wait "$pid"; } || true
    rm -rf "$scratch"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Scrape every node that has a data directory. If there are none yet, scrape the three initial nodes.
ports=()
for folder in "${RUN_DATA:-data}"/node-*/; do
    [ -d "$folder" ] || continue
    number=$(basename "$folder" | cut -d - -f 2)
    ports+=($((7100 + number)))
done
[ ${#ports[@]} -gt 0 ] || ports=(7101 7102 7103)

# Certificates may be left over from an earlier secure run, so also check whether the gateway accepts plain HTTP.
security=$(realpath -m "${RUN_DATA:-data}/security")
secure=${SECURE:-0}
if [ -z "${SECURE:-}" ] && [ -f "$security/authority.pem" ]; then
    curl -sf -o /dev/null --max-time 5 "http://127.0.0.1:$((8080 + offset))/version" || secure=1
fi
if [ "$secure" != 0 ] && [ ! -f "$security/prometheus.token" ]; then
    echo "monitor: there is no $security/prometheus.token; \`make run SECURE=1\` makes it" >&2
    exit 1
fi

# job NAME PORT...: prints the scrape configuration for one program.
job() {
    local name=$1 port
    shift
    echo "  - job_name: $name"
    if [ "$secure" != 0 ]; then
        echo "    scheme: https"
        echo "    tls_config: {ca_file: '$security/authority.pem'}"
        echo "    authorization: {credentials_file: '$security/prometheus.token'}"
    fi
    echo "    static_configs:"
    echo "      - labels: {scatter_cluster: local}"
    echo "        targets:"
    for port in "$@"; do echo "          - 127.0.0.1:$((port + offset))"; done
}

{
    echo "global: {scrape_interval: 5s, evaluation_interval: 5s}"
    echo "rule_files: ['$PWD/k8s/chart/alerts/*.yaml']"
    echo "scrape_configs:"
    job scatter-node "${ports[@]}"
    job scatter-gateway 8080
    job scatter-admin 8081
} >"$scratch/prometheus.yml"

"$prometheus" --config.file="$scratch/prometheus.yml" --storage.tsdb.path="$scratch/data" \
    --web.listen-address="$address" --log.level=warn &
pid=$!
until curl -sf "http://$address/-/ready" >/dev/null; do
    kill -0 "$pid" 2>/dev/null || { echo "monitor: Prometheus has exited" >&2; exit 1; }
    sleep 0.2
done
echo
echo "Prometheus is ready. Ctrl-C stops it."
if curl -sfL "http://$address/" >/dev/null; then
    echo "  graphs, alerts, targets    http://$address/"
else
    # The web UI needs the installed package. tools.sh only unpacks it, because installing it starts a Prometheus
    # service that is open to the network.
    echo "  The web UI is unavailable because the Debian package prometheus is not installed."
fi
cat <<END
  firing alerts              curl http://$address/api/v1/alerts
  the alerts' runbooks       make book SERVE=1
  dashboards                 add http://$address to Grafana as a data source; import k8s/chart/dashboards/*.json
END
wait "$pid"
