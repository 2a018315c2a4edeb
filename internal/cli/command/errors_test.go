package command

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"testing"

	"connectrpc.com/connect"
)

// TestCertificateErrors: who shows another cluster's certificate, or has a wrong
// clock, is not told to look whether the server runs.
func TestCertificateErrors(t *testing.T) {
	for want, err := range map[string]error{
		"not of the same cluster": x509.UnknownAuthorityError{},
		"clocks":                  x509.CertificateInvalidError{Reason: x509.Expired},
		"cluster: check the add":  &net.OpError{Op: "remote error", Err: tls.AlertError(48)},
		"the clocks of":           &net.OpError{Op: "remote error", Err: tls.AlertError(45)},
	} {
		got := DescribeError(connect.NewError(connect.CodeUnavailable, fmt.Errorf("reading: %w", err)))
		if !strings.Contains(got, want) || strings.Contains(got, "that it runs") {
			t.Errorf("%v: %s", err, got)
		}
	}
}
