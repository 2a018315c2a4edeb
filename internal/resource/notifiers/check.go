package notifiers

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/url"
	"strconv"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
)

const maxSpecBytes = 64 << 10

// checkSpec validates a notifier's settings. Its errors never quote the webhook URL.
func checkSpec(spec *argonv1.NotifierSpec, hasSecret bool) error {
	switch {
	case proto.Size(spec) > maxSpecBytes:
		return fmt.Errorf("settings are larger than %d bytes", maxSpecBytes)
	case (spec.GetWebhookUrl() == "") == (spec.GetSmtpServer() == ""):
		return errors.New("specify either a webhook URL or an SMTP server")
	case spec.GetCaPem() != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(spec.GetCaPem())):
		return errors.New("the CA bundle contains no PEM certificate")
	case spec.GetWebhookUrl() != "":
		return checkWebhook(spec, hasSecret)
	}
	return checkSMTP(spec, hasSecret)
}

func checkWebhook(spec *argonv1.NotifierSpec, hasToken bool) error {
	switch u, err := url.Parse(spec.GetWebhookUrl()); {
	case err != nil || u.Hostname() == "" || u.Scheme != "http" && u.Scheme != "https":
		return errors.New("invalid webhook URL (want https://HOST/PATH or http://HOST/PATH)")
	case u.Path == sender.RedactedPath:
		return errors.New("the webhook URL is redacted: specify the full URL")
	case spec.GetSmtpUser() != "" || spec.GetFrom() != "" || len(spec.GetTo()) > 0 || spec.GetSmtpPlaintext():
		return errors.New("a webhook cannot have a sender, recipients or SMTP settings")
	case spec.GetCaPem() != "" && u.Scheme != "https":
		return errors.New("a CA bundle requires an https URL")
	case u.User != nil && hasToken:
		return errors.New("a webhook cannot have both a bearer token and a user in its URL")
	}
	return nil
}

func checkSMTP(spec *argonv1.NotifierSpec, hasPassword bool) error {
	host, port, _ := net.SplitHostPort(spec.GetSmtpServer()) // Both are empty after an error.
	switch number, err := strconv.ParseUint(port, 10, 16); {
	case err != nil || number == 0 || host == "":
		return fmt.Errorf("invalid SMTP server %.100q (want HOST:PORT, such as mail.example.com:587)", spec.GetSmtpServer())
	case spec.GetFrom() == "" || len(spec.GetTo()) == 0:
		return errors.New("email requires a sender and at least one recipient")
	case (spec.GetSmtpUser() != "") != hasPassword:
		return errors.New("SMTP authentication requires both a user and a password")
	case spec.GetSmtpPlaintext() && (hasPassword || spec.GetCaPem() != "" || port == sender.ImplicitTLSPort):
		return errors.New("plaintext SMTP cannot be combined with a password, a CA bundle or port " + sender.ImplicitTLSPort)
	}
	for _, address := range append([]string{spec.GetFrom()}, spec.GetTo()...) {
		if parsed, err := mail.ParseAddress(address); err != nil || parsed.Address != address {
			return fmt.Errorf("invalid email address %.100q (want USER@DOMAIN)", address)
		}
	}
	return nil
}
