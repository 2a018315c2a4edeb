package command

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/client"
)

// UsageError reports an invalid command line.
type UsageError struct{ Text string }

func (e *UsageError) Error() string { return e.Text }

// ExitError carries only an exit code. The error has already been printed, for example by a child
// process.
type ExitError struct{ Code int }

func (e *ExitError) Error() string { return fmt.Sprintf("exit status %d", e.Code) }

// advisedError is an error with a command's advice on what to do next.
type advisedError struct {
	cause  error
	advice string
}

func (e *advisedError) Error() string { return e.cause.Error() + "; " + e.advice }
func (e *advisedError) Unwrap() error { return e.cause }

// WithAdvice adds advice to err. DescribeError prints the advice even where it replaces the text of err.
func WithAdvice(err error, format string, args ...any) error {
	return &advisedError{cause: err, advice: fmt.Sprintf(format, args...)}
}

// Usagef returns a UsageError that ends with a pointer to the command's help.
func Usagef(cmd *cobra.Command, format string, args ...any) error {
	return &UsageError{fmt.Sprintf(format, args...) + ": see `" + cmd.CommandPath() + " --help`"}
}

// FlagError converts a flag parsing error to a usage error that shows the expected syntax.
func FlagError(cmd *cobra.Command, err error) error {
	if rest := cmd.Flags().Args(); len(rest) > 0 && cmd.Annotations[GroupAnnotation] != "" {
		return NoArgs(cmd, rest) // the flag belongs to an unknown subcommand
	}
	if unknown := (*pflag.NotExistError)(nil); errors.As(err, &unknown) {
		if near := flagHintFor(cmd, unknown.GetSpecifiedName()); near != "" {
			return Usagef(cmd, "%v, %s", err, near)
		}
	}
	var bad *pflag.InvalidValueError
	if !errors.As(err, &bad) {
		return Usagef(cmd, "%v", err)
	}
	name, value := bad.GetFlag().Name, bad.GetValue()
	switch bad.GetFlag().Value.Type() {
	case "duration":
		return Usagef(cmd, "invalid --%s %q (want a duration such as 90s, 10m or 24h)", name, value)
	case "int", "int64", "uint8", "uint32", "uint64":
		return Usagef(cmd, "invalid --%s %q (want a non-negative integer within range)", name, value)
	case "bool":
		return Usagef(cmd, "invalid --%s %q (want true or false)", name, value)
	}
	return Usagef(cmd, "--%s %v", name, bad.Unwrap())
}

// DescribeError formats an error as one line, including any commands that are suggested to fix it.
func DescribeError(err error) string {
	var unreachable *client.UnreachableError
	var api *connect.Error
	var advised *advisedError
	text := err.Error()
	switch {
	case errors.As(err, &advised):
		text = DescribeError(advised.cause) + "; " + advised.advice
	case errors.As(err, &unreachable):
		text = cmp.Or(CertificateError(err), unreachable.Error())
	case errors.Is(err, context.Canceled):
		text = "interrupted"
	case errors.As(err, &api):
		text = describeAPI(api)
	}
	return strings.Join(strings.Fields(text), " ")
}

// describeAPI returns the server's error message and the commands that are suggested to fix the
// error. It omits the error code.
func describeAPI(err *connect.Error) string {
	remote := connect.IsWireError(err)
	switch {
	case err.Code() == connect.CodeCanceled:
		return "interrupted"
	case err.Code() == connect.CodeUnimplemented:
		return "the server does not support this command because it runs an older version, or this CLI is outdated (see `argon status`)"
	case remote && err.Message() != "":
		return err.Message() + describeRemedies(client.DetailOf(err).GetRemedies())
	case !remote && CertificateError(err) != "":
		return CertificateError(err)
	case remote:
		return "the server returned " + err.Code().String() + " without a reason: see its log"
	case err.Code() == connect.CodeUnavailable:
		return "lost the connection to the server (" + err.Message() + "): check that it is running, then try again"
	case strings.Contains(err.Message(), "INTERNAL_ERROR; received from peer"): // net/http does not export this error type.
		return "the server aborted the call: check with `argon whoami` that your access has not been revoked"
	}
	return "request failed: " + err.Message()
}

// CertificateError describes a failed TLS certificate verification, whether the client or the
// server rejected the certificate. It returns "" for other errors.
func CertificateError(err error) string {
	const (
		other = "the saved credentials and the server belong to different clusters, or the cluster's CA was rotated: " +
			"check the address and --certs, or run `argon login` again"
		clock = "a certificate is expired or not yet valid: check the clocks of this host and of the server, " +
			"then create a new certificate with `argon client create`"
	)
	var refused *net.OpError // a TLS alert from the server
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return clock
	case errors.As(err, new(x509.UnknownAuthorityError)), errors.As(err, &invalid):
		return other
	case errors.As(err, &refused) && refused.Op == "remote error":
		if strings.Contains(refused.Error(), "expired") {
			return clock
		}
		return other + " (" + refused.Err.Error() + ")"
	}
	return ""
}

// Exit codes.
const (
	ExitOK     = 0
	ExitFailed = 1
	ExitUsage  = 2
	// ExitFinal is the exit code for a server failure that a restart cannot fix. The systemd unit
	// (install.Unit) relies on it.
	ExitFinal = 3
)
