package kubernetes_test

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestChartRenders(t *testing.T) {
	settings := read("../../docs/reference/config.md")
	for values, want := range map[string][]string{
		"server.replicas=1": {"--servers=1", "terminationGracePeriodSeconds: 31536000", "CLOISTER_INSECURE_LISTEN", "http://a-cloister-proxy.default.svc:3002"},
		"settings.events-kept-count=2000000,node.settings.try-sandbox=false": {`value: "2000000"`, `value: "false"`},
		"domain=example.org,tls.secretName=wild":                             {"CLOISTER_TLS_CERT", `secretName: "wild"`, "port: 443", "https://sandbox.example.org"},
		"image.repository=host:5000/a,image.tag=sha256:0f":                   {`"host:5000/a@sha256:0f"`},
		"domain=example.org:8443,tls.secretName=wild,tls.caConfigMap=ours":   {"port: 8443", "/etc/pki/tls/certs", `name: "ours"`},
		"domain=example.org,settings.acme=true":                              {"CLOISTER_ACME", "port: 443"},
		"domain=example.org,tls.secretName=wild,ingress.enabled=true":        {`host: "api.example.org"`, `hosts: ["*.example.org"]`, "CLOISTER_INSECURE_LISTEN"},
		"domain=example.org,gateway.parentRefs[0].name=public":               {"kind: HTTPRoute", `hostnames: ["*.example.org"]`},
		"node.serviceAccount.annotations.role=n,server.serviceAccount.annotations.role=s": {
			"serviceAccountName: a-cloister-node", `annotations: {"role":"n"}`, `annotations: {"role":"s"}`,
		},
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

func TestChartOmitsIDs(t *testing.T) {
	fixedID := regexp.MustCompile(`(runAsUser|runAsGroup|fsGroup): [1-9]`)
	for _, omit := range []bool{false, true} {
		out := run(t, tool(t, "helm"), "template", chartDir, "--set", fmt.Sprint("platformAssignsIDs=", omit))
		if fixedID.MatchString(out) == omit || !strings.Contains(out, "runAsNonRoot: true") {
			t.Errorf("platformAssignsIDs=%t: got %q, or pods may run as root", omit, fixedID.FindAllString(out, -1))
		}
	}
}

func TestChartRejectsInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"server.replicas=2": "replicas", "servers.replicas=3": "servers", "ingress.enabled=true": "needs the value domain", "tls.secretName=a": "needs the value domain",
		"node.dataDir=/": "dataDir", "settings.data-dir=/a": "the chart sets data-dir", "domain=*.example.org": "domain",
		"settings.max-timout=1h": "unknown setting max-timout", "node.settings.poolMin=1": "unknown setting poolMin", "settings.network-deny=": "node.networkDeny",
		"domain=a,settings.acme=no": "want boolean", "domain=a,server.settings.acme=true": "settings.acme", "image.repository=host/a:1": "image.tag",
	} {
		if out, err := exec.Command(tool(t, "helm"), "template", chartDir, "--set", values).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: got %.300s, want an error about %s", values, out, want)
		}
	}
}

// Helm deletes the default of a key that has no value, such as a section whose lines are all comments.
func TestChartWithEmptyKeys(t *testing.T) {
	var defaults map[string]any
	if err := yaml.Unmarshal([]byte(read(chartDir+"/values.yaml")), &defaults); err != nil {
		t.Fatal(err)
	}
	emptyField := regexp.MustCompile(`(?m): *(null|""|\[\]|\{\})?$`)
	render := func(values string) string {
		out, _ := exec.Command(tool(t, "helm"), "template", chartDir, "--set", values).CombinedOutput()
		return emptyField.ReplaceAllString(string(out), ":")
	}
	plain := render("")
	var check func(prefix string, section map[string]any) (hasDefaults bool)
	check = func(prefix string, section map[string]any) (hasDefaults bool) {
		delete(section, "resources") // null removes the requests
		for key, value := range section {
			required := !slices.Contains([]string{"", "false", "[]"}, fmt.Sprint(value))
			if inner, ok := value.(map[string]any); ok {
				required = check(prefix+key+".", inner)
			}
			if out := render(prefix + key + "=null"); out != plain && (!required || !strings.Contains(out, "missing property '"+key+"'")) {
				t.Errorf("%s%s changes the manifests: %.200s", prefix, key, out)
			}
			hasDefaults = hasDefaults || required
		}
		return hasDefaults
	}
	check("", defaults)
}

func TestChartHasTheReleaseVersion(t *testing.T) {
	release := regexp.MustCompile(`const release = "(.*)"`).FindStringSubmatch(read("../../internal/cli/version.go"))[1]
	if !strings.Contains(read(chartDir+"/Chart.yaml"), "version: "+release+"\nappVersion: "+release+"\n") {
		t.Errorf("Chart.yaml does not have version %s", release)
	}
}

func TestChartLetsNodesSave(t *testing.T) {
	for values, grace := range map[string]string{
		"node.tolerations[0].key=own": "150", "settings.shutdown-deadline=2m30s": "210", "settings.shutdown-deadline=5m,node.settings.shutdown-deadline=0s": "60",
	} {
		out := run(t, tool(t, "helm"), "template", chartDir, "--show-only", "templates/node.yaml", "--set", values)
		node, guard, _ := strings.Cut(out, "kind: PodTemplate")
		for _, want := range []string{"terminationGracePeriodSeconds: " + grace + "\n", `"karpenter.sh/disrupted"`, `"karpenter.sh/disruption"`} {
			if !strings.Contains(node, want) || strings.Contains(guard, want) {
				t.Errorf("%s: want %q in the node's pod, and not in the guard", values, want)
			}
		}
	}
}
