// Package sender delivers a notifier's messages to a webhook or a mail server. Package controller/notify decides what
// to send.
package sender

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

const sendTimeout = 15 * time.Second

// message is one notification. A message without incidents is a test.
type message struct {
	cluster          string
	time             time.Time
	firing, resolved []*argonv1.Incident
}

// lines returns one line of text for each incident.
func (m message) lines() (lines []string) {
	for _, i := range m.firing {
		lines = append(lines, fmt.Sprintf("[%s] WARNING: %s", m.cluster, i.GetText()))
	}
	for _, i := range m.resolved {
		lines = append(lines, fmt.Sprintf("[%s] RESOLVED: %s", m.cluster, i.GetText()))
	}
	if len(lines) == 0 {
		return []string{fmt.Sprintf("[%s] Test notification from Argon", m.cluster)}
	}
	return lines
}

// SecretName returns the name of the internal secret that holds a notifier's password or token.
func SecretName(n *catalogv1.Notifier) string {
	return "notifier-" + strings.ToLower(n.GetMeta().GetId())
}

// URLSecretName returns the name of the internal secret that holds a notifier's webhook URL.
func URLSecretName(n *catalogv1.Notifier) string { return SecretName(n) + "-url" }

// RedactedPath replaces the path and the query of a webhook URL in records and responses.
const RedactedPath = "/[redacted]"

// OpenSpec returns a copy of a notifier's spec with the full webhook URL. A record from an earlier
// version holds that URL itself.
func OpenSpec(
	ctx context.Context, env *resource.Env, st *catalog.State, n *catalogv1.Notifier,
) (*argonv1.NotifierSpec, error) {
	spec := proto.CloneOf(n.GetSpec())
	if spec.GetWebhookUrl() != Endpoint(spec)+RedactedPath {
		return spec, nil
	}
	full, err := secrets.OpenInternal(ctx, env.Secrets, st, URLSecretName(n))
	if err != nil {
		return nil, fmt.Errorf("decrypt the webhook URL of notifier %s: %w", n.GetMeta().GetName(), err)
	}
	spec.WebhookUrl = string(full)
	return spec, nil
}

// Send delivers one message, which is a test if it has no incidents. Its error contains neither the webhook's path nor
// the secret.
func Send(ctx context.Context, env *resource.Env, st *catalog.State, n *catalogv1.Notifier, firing, resolved []*argonv1.Incident) error {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	credential, err := secrets.OpenInternal(ctx, env.Secrets, st, SecretName(n))
	if err != nil {
		return fmt.Errorf("decrypt the notifier's secret: %w", err)
	}
	spec, err := OpenSpec(ctx, env, st, n)
	if err != nil {
		return err
	}
	return destination{spec, string(credential)}.send(ctx, message{st.Cluster.GetName(), env.Now(), firing, resolved})
}

// destination is a webhook or a mail server, with its bearer token or password.
type destination struct {
	spec   *argonv1.NotifierSpec
	secret string
}

// Endpoint returns the address that a notifier connects to. It omits the parts of a webhook URL that
// can hold credentials.
func Endpoint(spec *argonv1.NotifierSpec) string {
	if u, err := url.Parse(spec.GetWebhookUrl()); err == nil && u.Host != "" {
		return u.Scheme + "://" + u.Host
	}
	return spec.GetSmtpServer()
}

func (d destination) send(ctx context.Context, m message) (err error) {
	if d.spec.GetWebhookUrl() != "" {
		err = d.post(ctx, m)
	} else {
		err = d.mail(ctx, m, strings.HasSuffix(d.spec.GetSmtpServer(), ":"+ImplicitTLSPort))
	}
	if err == nil {
		return nil
	}
	return fmt.Errorf("send to %s: %s", Endpoint(d.spec), d.redact(cmp.Or(ctx.Err(), err)))
}

// redact returns the text of an error without credentials, which the peer may have echoed.
func (d destination) redact(err error) string {
	if withURL := (*url.Error)(nil); errors.As(err, &withURL) {
		err = withURL.Err
	}
	text := err.Error()
	if u, err := url.Parse(d.spec.GetWebhookUrl()); err == nil && u.RequestURI() != "/" {
		text = strings.ReplaceAll(text, u.RequestURI(), "[redacted]")
	}
	if d.secret != "" {
		text = strings.ReplaceAll(text, d.secret, "[redacted]")
	}
	return Sanitize(text, MaxTextBytes)
}

func (d destination) tlsConfig() *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca := d.spec.GetCaPem(); ca != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(ca))
	}
	return config
}

// MaxTextBytes limits the text of an incident or of a failed delivery.
const MaxTextBytes = 400

// Sanitize turns text, which may come from an untrusted server, into one line of at most limit bytes.
func Sanitize(text string, limit int) string {
	text = strings.ToValidUTF8(text[:min(len(text), limit)], "")
	return strings.Join(strings.FieldsFunc(text, unicode.IsControl), " ")
}
