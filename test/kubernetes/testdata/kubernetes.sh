#!/bin/bash
# Starts Kubernetes on a lab host. Host 1 also runs the control plane and the DNS server.
# Usage: kubernetes.sh NUMBER ADDRESS-OF-1 ADDRESS-OF-2, in the directory that both hosts share.
set -euo pipefail
number=$1 first=$2 second=$3 share=$PWD
start() { systemd-run --quiet --unit="$1" --property=Restart=always --property=RestartSec=3 --property=Delegate=yes "$@"; }

if [ "$number" = 1 ]; then
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.crt -subj /CN=kubernetes \
		-addext "subjectAltName=IP:$first,IP:10.96.0.1" 2>/dev/null
	echo 'lab,admin,admin,system:masters' >tokens.csv
	cat >kubeconfig <<-END
		{apiVersion: v1, kind: Config, current-context: lab, contexts: [{name: lab, context: {cluster: lab, user: lab}}], users: [{name: lab, user: {token: lab}}],
		clusters: [{name: lab, cluster: {server: "https://$first:6443", certificate-authority: $share/api.crt}}]}
	END
	printf 'cluster.local {\nkubernetes {\nkubeconfig %s lab\n}\n}\n' "$share/kubeconfig" >Corefile
	printf 'test {\nhosts %s\n}\n' /etc/hosts >>Corefile
	start etcd --data-dir /run/etcd
	start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$first" --service-cluster-ip-range 10.96.0.0/16 --allow-privileged \
		--tls-cert-file "$share/api.crt" --tls-private-key-file "$share/api.key" --token-auth-file "$share/tokens.csv" --authorization-mode RBAC \
		--service-account-issuer https://kubernetes --service-account-key-file "$share/api.crt" --service-account-signing-key-file "$share/api.key" \
		--kubelet-preferred-address-types InternalIP
	until curl --silent --fail --cacert api.crt "https://$first:6443/readyz"; do sleep 2; done
	start kube-controller-manager --kubeconfig "$share/kubeconfig" --leader-elect=false --secure-port 0 --root-ca-file "$share/api.crt" \
		--service-account-private-key-file "$share/api.key" --node-monitor-grace-period 5m
	start kube-scheduler --kubeconfig "$share/kubeconfig" --leader-elect=false --secure-port 0
	start coredns -conf "$share/Corefile"
	ip route add 10.244.2.0/24 via "$second"
	mode=iptables
else
	ip route add 10.244.1.0/24 via "$first"
	mode=nftables
fi

mount --make-rshared /
ln -s null /dev/kmsg # the kubelet reads the kernel log
install -D -m 600 kubeconfig ~/.kube/config
mkdir -p /etc/cni/net.d
cat >/etc/cni/net.d/lab.conflist <<END
{"cniVersion": "1.0.0", "name": "lab", "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "lab.invalid/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
END
systemctl start containerd
for image in *.tar; do ctr --namespace k8s.io images import "$image"; done

# The kubelet insists on these settings. Plain files stand in for them, because the kernel belongs to the real host.
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
	file=$(mktemp -p /run)
	echo "${setting#*=}" >"$file"
	mount --bind "$file" "/proc/sys/${setting%=*}"
done
cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$first]
clusterDomain: cluster.local
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
END
start kubelet --kubeconfig "$share/kubeconfig" --config /etc/kubelet.yaml
start kube-proxy --kubeconfig "$share/kubeconfig" --proxy-mode "$mode" --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0
