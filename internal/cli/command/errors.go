package command

import (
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

// UsageError: the command line was not understood.
type UsageError struct{ Text string }

func (e *UsageError) Error() string { return e.Text }

// ExitError: what is wrong has been said, such as by a process that this one
// started; only the exit code is left to hand on.
type ExitError struct{ Code int }

func (e *ExitError) Error() string { return fmt.Sprintf("ended with code %d", e.Code) }

// Usagef makes an error that ends in where to find help.
func Usagef(cmd *cobra.Command, format string, args ...any) error {
	return &UsageError{fmt.Sprintf(format, args...) + ": see `" + cmd.CommandPath() + " --help`"}
}

// FlagError says what is wrong with a flag, and how it is written.
func FlagError(cmd *cobra.Command, err error) error {
	if rest := cmd.Flags().Args(); len(rest) > 0 && cmd.Annotations[GroupAnnotation] != "" {
		return NoArgs(cmd, rest) // the flag is of a command that there is not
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
		return Usagef(cmd, "--%s %q: write a time such as 90s, 10m or 24h", name, value)
	case "int", "int64", "uint8", "uint32", "uint64":
		return Usagef(cmd, "--%s %q: write a whole number that is not negative and not too large", name, value)
	case "bool":
		return Usagef(cmd, "--%s %q: write true or false", name, value)
	}
	return Usagef(cmd, "--%s %v", name, bad.Unwrap())
}

// DescribeError makes one line of an error: what, on what, what to do.
func DescribeError(err error) string {
	var unreachable *client.UnreachableError
	var api *connect.Error
	text := err.Error()
	switch {
	case errors.As(err, &unreachable):
		text = unreachable.Error()
	case errors.Is(err, context.Canceled):
		text = "interrupted"
	case errors.As(err, &api):
		text = describeAPI(api)
	}
	return strings.Join(strings.Fields(text), " ")
}

// describeAPI returns the server's message and the commands for its remedies, without the code.
func describeAPI(err *connect.Error) string {
	remote := connect.IsWireError(err)
	switch {
	case err.Code() == connect.CodeCanceled:
		return "interrupted"
	case err.Code() == connect.CodeUnimplemented:
		return "the server does not know this command: its version is older than this one (see `argon status`)"
	case remote && err.Message() != "":
		return err.Message() + describeRemedies(client.DetailOf(err).GetRemedies())
	case !remote && CertificateError(err) != "":
		return CertificateError(err)
	case remote:
		return "the server answered " + err.Code().String() + " and gave no reason: see its log"
	case err.Code() == connect.CodeUnavailable:
		return "lost the connection to the server (" + err.Message() + "): check that it runs, then try again"
	}
	return "talking to the server: " + err.Message()
}

// CertificateError says what is wrong when one side does not believe the other's
// certificate; "" if that is not what the error is about.
func CertificateError(err error) string {
	const (
		other = "this client's certificate and the server are not of the same cluster: check the address, and --certs"
		clock = "a certificate is not valid at this time: check the clocks of this host and of the server, then make a new certificate with `argon client create`"
	)
	var refused *net.OpError // told by the other side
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
	// ExitFinal: a server that is started again ends again; install.Unit knows it.
	ExitFinal = 3
)
