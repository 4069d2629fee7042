package kubernetes_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestKubernetes follows one sandbox with a running command through the life of a release.
func TestKubernetes(t *testing.T) {
	l := newLab(t)
	harness.InstallPackages(t, "../e2e")
	values := " --set image.repository=lab.invalid/cloister --set settings.pool-min=0 --set settings.base-sources=dir:" + l.net.Share() + "/tree"
	l.sh("helm install cloister chart --set image.tag=old" + values)
	l.awaitRollout()
	l.sh("helm test cloister --logs")

	t.Log("cordon")
	l.sh("kubectl cordon k1")
	l.until("admin node ls | grep 'k1 *cordoned'")
	id, pid, _ := strings.Cut(l.sdk("start"), " ")
	l.sh("kubectl uncordon k1")
	l.until("admin node ls | grep 'k1 *ready'")
	sentry := l.on(l.hosts[1], "pgrep -f '^runsc.*"+id+"'")
	alive := func() { t.Helper(); l.until("admin sandbox exec " + id + " 'kill -0 " + pid + "'") }

	t.Log("isolation")
	l.on(l.hosts[1], "ip route add 203.0.113.1 via "+l.hosts[0].Addr.String())
	l.sh("ip address add 203.0.113.1/32 dev lo; admin sandbox exec " + id + " ': </dev/tcp/203.0.113.1/22'")
	api := l.hosts[0].Addr.String() + "/6443"
	for _, target := range []string{api, "10.96.0.1/443", l.clusterIP("api") + "/3000", l.sh("kubectl get pod cloister-server-0 -o jsonpath={.status.podIP}") + "/3000"} {
		l.on(l.hosts[1], ": </dev/tcp/"+target)
		if out := l.sh("admin sandbox exec " + id + " '(: </dev/tcp/" + target + " && echo reached) & sleep 3; kill $!; :'"); strings.Contains(out, "reached") {
			t.Errorf("the sandbox reached %s", target)
		}
	}

	t.Log("upgrade")
	l.sh("helm upgrade cloister chart --set image.tag=new" + values)
	l.awaitRollout()
	l.until(fmt.Sprintf("[ $(admin node ls -o yaml | grep -cF %s) = 2 ]", l.newVersion))
	l.until("[ $(admin proxy ls | grep -c cloister-proxy-) = 2 ]")
	alive()

	t.Log("deleted pods")
	l.sh("kubectl delete pod --now -l app.kubernetes.io/component=node")
	l.sh(`kubectl delete pod $(admin server ls | grep ' leader ' | grep -o 'cloister-server-[0-9] ')`)
	l.awaitRollout()
	alive()
	if now := l.on(l.hosts[1], "pgrep -f '^runsc.*"+id+"'"); now != sentry {
		t.Errorf("the sandbox's process is %s, and was %s", now, sentry)
	}

	t.Log("the first server loses its disk")
	l.sh("kubectl delete --wait=false pvc data-cloister-server-0; kubectl delete pod cloister-server-0")
	l.awaitRollout()
	l.until("kubectl exec cloister-server-0 -- cloister sandbox ls | grep " + id)

	t.Log("drain")
	l.sh("kubectl delete pod cloister-test; kubectl drain k2 --ignore-daemonsets --delete-emptydir-data")
	l.sh("admin node ls | grep 'k2 *drained' && pgrep -f '^runsc.*" + id + "' && kubectl uncordon k2")
	l.until("admin node ls | grep 'k2 *ready'")

	t.Log("uninstall and install again")
	uninstall := func() {
		l.sh("helm uninstall cloister")
		l.until(`[ -z "$(kubectl get pods -o name)" ]`)
	}
	uninstall()
	l.sh("helm install cloister chart --set image.tag=new" + values)
	l.awaitRollout()
	alive()
	l.sdk("finish", id, pid)

	t.Log("purge")
	uninstall()
	l.sh("helm template cloister chart --show-only templates/purge.yaml --set 'purge.hosts={k1,k2}' --set image.tag=new" + values + " | kubectl create -f -")
	l.sh("kubectl wait --for=condition=Complete --timeout 4m job -l app.kubernetes.io/component=purge")
	for _, h := range l.hosts {
		if left := l.on(h, "pgrep -af '^(runsc|cloister)' || :; nft list tables | grep cloister || :; find /var/lib -path '/var/lib/cloister*' -type f"); left != "" {
			t.Errorf("the purge left on %s:\n%s", h.Name, left)
		}
	}
}

func (l *lab) awaitRollout() {
	l.t.Helper()
	l.until("kubectl rollout status statefulset/cloister-server daemonset/cloister-node deployment/cloister-proxy --timeout 1m")
	l.until("admin server ls -o yaml | grep 'fault_tolerance: 1' && [ $(admin node ls | grep -c ' ready ') = 2 ]")
}

func (l *lab) clusterIP(service string) string {
	return l.sh("kubectl get service cloister-" + service + " -o jsonpath={.spec.clusterIP}")
}

// sdk runs the JavaScript SDK in the network of k1, against the Services.
func (l *lab) sdk(args ...string) string {
	l.t.Helper()
	return run(l.t, "nsenter", append([]string{
		"--net=" + l.hosts[0].Path("../ns/net"), "env", "E2B_API_URL=http://" + l.clusterIP("api") + ":3000", "E2B_SANDBOX_URL=http://" + l.clusterIP("proxy") + ":3002",
		"E2B_API_KEY=" + l.sh("kubectl get secret cloister-admin -o jsonpath={.data.key} | base64 -d"), "node", "../e2e/kubernetes.mjs",
	}, args...)...)
}
