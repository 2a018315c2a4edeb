package command

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"connectrpc.com/connect"
)

// TestCertificateErrors checks the advice that is printed for TLS failures. A certificate from
// another cluster and clock skew must each get specific advice, not the generic advice to check
// that the server is running.
func TestCertificateErrors(t *testing.T) {
	for want, err := range map[string]error{
		"belong to different clusters": x509.UnknownAuthorityError{},
		"clocks":                       x509.CertificateInvalidError{Reason: x509.Expired},
		"check the address":            &net.OpError{Op: "remote error", Err: tls.AlertError(48)},
		"the clocks of":                &net.OpError{Op: "remote error", Err: tls.AlertError(45)},
	} {
		got := DescribeError(connect.NewError(connect.CodeUnavailable, fmt.Errorf("reading: %w", err)))
		if !strings.Contains(got, want) || strings.Contains(got, "that it is running") {
			t.Errorf("%v: %s", err, got)
		}
	}
}

func TestAdviceFollowsServerError(t *testing.T) {
	refused := connect.NewWireError(connect.CodeFailedPrecondition, errors.New("it is in use"))
	got := DescribeError(WithAdvice(fmt.Errorf("remove share: %w", refused), "retry with --force"))
	if want := "it is in use; retry with --force"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Without --project, a copied command would act on the default project's object of the same name.
func TestSuggestedCommandKeepsTheProject(t *testing.T) {
	for _, noun := range []string{"machine", "route", "registry"} {
		got, want := InProject("see `argon "+noun+" ls`", "shop"), "see `argon --project shop "+noun+" ls`"
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
