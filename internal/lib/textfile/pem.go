package textfile

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
)

// PEM returns a file of certificates in the form that encoding/pem reads. It accepts DER, the encodings of Decode, and concatenated files
// with byte order marks or without final newlines.
func PEM(raw []byte) (text []byte) {
	if certs, err := x509.ParseCertificates(raw); err == nil {
		for _, c := range certs {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
		return text
	}
	text, err := Decode(raw)
	if err != nil {
		return raw
	}
	return bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\ufeff"), nil), []byte("----------BEGIN"), []byte("-----\n-----BEGIN"))
}
