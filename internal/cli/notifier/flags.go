package notifier

import (
	"cmp"
	"fmt"
	strings "strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
)

// settings holds the flags that "create" and "set" share.
type settings struct {
	spec               argonv1.NotifierSpec
	delay              time.Duration
	caFile, secretFile string
}

// specFields maps each flag to its field in a NotifierSpec.
var specFields = map[string]string{
	"webhook": "webhook_url", "smtp": "smtp_server", "smtp-user": "smtp_user", "smtp-plaintext": "smtp_plaintext",
	"from": "from", "to": "to", "ca-file": "ca_pem", "delay": "delay", "secret-file": "secret",
}

func addSpecFlags(cmd *cobra.Command) *argonv1.NotifierSpec {
	s, flags := &settings{}, cmd.Flags()
	flags.StringVar(&s.spec.WebhookUrl, "webhook", "", "post notifications as JSON to this `URL`")
	flags.StringVar(&s.spec.SmtpServer, "smtp", "",
		"send email through `HOST:PORT`, with implicit TLS on port 465 and STARTTLS on other ports")
	flags.StringVar(&s.spec.SmtpUser, "smtp-user", "", "log in to the SMTP server as `USER`")
	flags.BoolVar(&s.spec.SmtpPlaintext, "smtp-plaintext", false, "send email without TLS")
	flags.StringVar(&s.spec.From, "from", "", "email `ADDRESS` of the sender")
	flags.StringSliceVar(&s.spec.To, "to", nil, "email `ADDRESS` of a recipient (repeatable)")
	flags.StringVar(&s.secretFile, "secret-file", "", "read the SMTP password or the webhook's bearer token from `FILE`")
	flags.StringVar(&s.caFile, "ca-file", "", "verify the destination with the PEM certificates in `FILE` instead of the system's")
	flags.DurationVar(&s.delay, "delay", 0, "how long a warning must be present, or absent, before a message is sent (initially 30s)")
	completion.Files(cmd, "secret-file", "ca-file")
	cmd.PreRunE = s.complete
	return &s.spec
}

// complete sets the fields that are not bound to a flag.
func (s *settings) complete(cmd *cobra.Command, _ []string) error {
	ca, caErr := cliflag.ReadSmallFile("--ca-file", s.caFile)
	value, secretErr := cliflag.ReadSmallFile("--secret-file", s.secretFile)
	if err := cmp.Or(caErr, secretErr); err != nil {
		return err
	}
	if s.caFile != "" && len(ca) == 0 {
		return fmt.Errorf("--ca-file %s is empty", s.caFile)
	}
	s.spec.CaPem = string(ca)
	if cmd.Flags().Changed("delay") {
		s.spec.Delay = durationpb.New(s.delay)
	}
	if cmd.Flags().Changed("secret-file") {
		s.spec.Secret = proto.String(strings.TrimRight(string(value), "\r\n"))
	}
	return nil
}
