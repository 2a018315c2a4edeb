package sender

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"strings"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
)

// ImplicitTLSPort is the port on which SMTP starts with a TLS handshake (RFC 8314, section 3.3). All
// other ports use STARTTLS.
const ImplicitTLSPort = "465"

const maxSubjectBytes = 150

func (d destination) mail(ctx context.Context, m message, implicitTLS bool) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", d.spec.GetSmtpServer())
	if err != nil {
		return err
	}
	hangUp := func() { _ = conn.Close() }
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	c, err := d.startSession(conn, implicitTLS)
	if err != nil {
		return err
	}
	if err := d.authenticate(c); err != nil {
		return fmt.Errorf("log in as %s: %w", d.spec.GetSmtpUser(), err)
	}
	if err := c.SendMail(d.spec.GetFrom(), d.spec.GetTo(), m.email(d.spec.GetFrom(), d.spec.GetTo())); err != nil {
		return err
	}
	_ = c.Quit() // The server has accepted the message, so it must not be sent again.
	return nil
}

// startSession greets the server. It never falls back from TLS to plaintext.
func (d destination) startSession(conn net.Conn, implicitTLS bool) (c *smtp.Client, err error) {
	config := d.tlsConfig()
	if config.ServerName, _, err = net.SplitHostPort(d.spec.GetSmtpServer()); err != nil {
		return nil, err
	}
	switch {
	case d.spec.GetSmtpPlaintext():
		c = smtp.NewClient(conn)
	case implicitTLS:
		c = smtp.NewClient(tls.Client(conn, config))
	default:
		if c, err = smtp.NewClientStartTLS(conn, config); err != nil {
			return nil, err
		}
	}
	return c, c.Hello(domainOf(d.spec.GetFrom())) // Many relays reject the default name, "localhost".
}

func (d destination) authenticate(c *smtp.Client) error {
	switch user := d.spec.GetSmtpUser(); {
	case user == "":
		return nil
	case c.SupportsAuth(sasl.Plain):
		return c.Auth(sasl.NewPlainClient("", user, d.secret))
	case c.SupportsAuth(sasl.Login):
		return c.Auth(sasl.NewLoginClient(user, d.secret))
	}
	return errors.New("the server supports neither AUTH PLAIN nor AUTH LOGIN")
}

func domainOf(address string) string { return address[strings.LastIndexByte(address, '@')+1:] }

// email formats the message according to RFC 5322.
func (m message) email(from string, to []string) io.Reader {
	lines := m.lines()
	subject := Sanitize(lines[0], maxSubjectBytes)
	if len(lines) > 1 {
		subject += fmt.Sprintf(" (and %d more)", len(lines)-1)
	}
	out := bytes.NewBufferString(strings.Join([]string{
		"From: " + from,
		"To: " + strings.Join(to, ",\r\n "),
		"Subject: " + mime.QEncoding.Encode("utf-8", subject),
		"Date: " + m.time.Format(time.RFC1123Z),
		"Message-ID: <" + rand.Text() + "@" + domainOf(from) + ">",
		"Auto-Submitted: auto-generated",
		"MIME-Version: 1.0",
		"Content-Type: text/plain; charset=utf-8",
		"Content-Transfer-Encoding: quoted-printable",
	}, "\r\n") + "\r\n\r\n")
	body := quotedprintable.NewWriter(out)
	_, _ = io.WriteString(body, strings.Join(lines, "\n")+"\n") // Writing to a buffer cannot fail.
	_ = body.Close()
	return out
}
