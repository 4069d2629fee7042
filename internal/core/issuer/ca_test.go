package issuer

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestDelegatedCAIsConstrained(t *testing.T) {
	parse := func(cert, key []byte, err error) (*CA, *x509.CertPool) {
		ca, parseErr := ParseCA(cert, key)
		if err != nil || parseErr != nil {
			t.Fatal(err, parseErr)
		}
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM([]byte(ca.PEM()))
		return ca, pool
	}
	root, roots := parse(NewRoot(time.Now()))
	ca, intermediates := parse(root.Delegate([]string{"a.test", "*.b.test"}, time.Now()))
	for name, valid := range map[string]bool{"a.test": true, "x.y.b.test": true, "xa.test": false, "c.test": false} {
		issued, err := ca.Issue(name)
		if err != nil {
			t.Fatal(err)
		}
		leaf, err := x509.ParseCertificate(issued.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if _, err := leaf.Verify(x509.VerifyOptions{DNSName: name, Roots: roots, Intermediates: intermediates}); valid != (err == nil) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, _, err := root.Delegate(nil, time.Now()); err == nil {
		t.Error("a CA without constraints was issued")
	}
}
