package kubernetes_test

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func TestChartRenders(t *testing.T) {
	settings := read("../../docs/reference/config.md")
	for values, want := range map[string][]string{
		"server.replicas=1": {"--servers=1", "terminationGracePeriodSeconds: 31536000", "CLOISTER_INSECURE_LISTEN", "http://a-cloister-proxy.default.svc:3002"},
		"settings.events-kept-count=2000000,node.settings.try-sandbox=false": {`value: "2000000"`, `value: "false"`},
		"domain=example.org,tls.secretName=wild":                             {"CLOISTER_TLS_CERT", `secretName: "wild"`, "port: 443", "https://sandbox.example.org"},
		"domain=example.org,settings.acme=true":                              {"CLOISTER_ACME", "port: 443"},
		"domain=example.org,tls.secretName=wild,ingress.enabled=true":        {`host: "api.example.org"`, `hosts: ["*.example.org"]`, "CLOISTER_INSECURE_LISTEN"},
		"domain=example.org,gateway.parentRefs[0].name=public":               {"kind: HTTPRoute", `hostnames: ["*.example.org"]`},
		"monitoring.serviceMonitor=true,monitoring.alerts=true,monitoring.dashboard=true,monitoring.labels.team=a": {
			"kind: ServiceMonitor", "alert: CloisterNoLeader", `"grafana_dashboard":"1"`, `"team":"a"`,
		},
	} {
		run(t, tool(t, "helm"), "lint", "--strict", chartDir, "--set", values)
		out := run(t, tool(t, "helm"), "template", "a", chartDir, "--namespace", "default", "--set", values)
		for _, text := range want {
			if !strings.Contains(out, text) {
				t.Errorf("%s: the manifests lack %s", values, text)
			}
		}
		if n := strings.Count(out, "privileged: true"); n != 1 {
			t.Errorf("%s: %d privileged containers, want only the node", values, n)
		}
		for _, m := range regexp.MustCompile(`- name: CLOISTER_(\w+)\n +value:`).FindAllStringSubmatch(out, -1) {
			if setting := strings.ToLower(strings.ReplaceAll(m[1], "_", "-")); !strings.Contains(settings, "| `"+setting+"` |") {
				t.Errorf("%s: there is no setting %s", values, setting)
			}
		}
	}
}

func TestChartRejectsInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"server.replicas=2": "replicas", "servers.replicas=3": "servers", "ingress.enabled=true": "needs the value domain", "tls.secretName=a": "needs the value domain",
		"node.dataDir=/": "dataDir", "settings.data-dir=/a": "data-dir", "domain=*.example.org": "domain",
	} {
		if out, err := exec.Command(tool(t, "helm"), "template", chartDir, "--set", values).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: got %.300s, want an error about %s", values, out, want)
		}
	}
}

func TestChartHasTheReleaseVersion(t *testing.T) {
	release := regexp.MustCompile(`const release = "(.*)"`).FindStringSubmatch(read("../../internal/cli/version.go"))[1]
	if !strings.Contains(read(chartDir+"/Chart.yaml"), "version: "+release+"\nappVersion: "+release+"\n") {
		t.Errorf("Chart.yaml does not have version %s", release)
	}
}
