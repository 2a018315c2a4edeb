package sender

import (
	"crypto/tls"
	"encoding/pem"
	"io"
	"log/slog"
	"mime"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestWebhookErrorsHideCredentials(t *testing.T) {
	for name, response := range map[string]string{
		"hang-up":   "",
		"rejection": "HTTP/1.1 404 /hook/PRIVATE\r\n\r\n/hook/PRIVATE",
		"redirect":  "HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n",
		"echo":      "/hook/PRIVATE,PRIVATE-token\r\n",
	} {
		hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost {
				return
			}
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				_, _ = io.WriteString(conn, response)
				_ = conn.Close()
			}
		}))
		err := destination{&argonv1.NotifierSpec{WebhookUrl: hook.URL + "/hook/PRIVATE"}, "PRIVATE-token"}.send(t.Context(), message{})
		if err == nil || strings.Contains(err.Error(), "PRIVATE") {
			t.Errorf("%s: got %v, want an error without credentials", name, err)
		}
		hook.Close()
	}
}

// mailbox is an SMTP session that accepts the password "right". It adds the envelope to each message
// as headers.
type mailbox struct {
	envelope string
	received chan<- string
}

func (*mailbox) AuthMechanisms() []string             { return []string{sasl.Plain} }
func (*mailbox) Mail(string, *smtp.MailOptions) error { return nil }
func (*mailbox) Reset()                               {}
func (*mailbox) Logout() error                        { return nil }

func (m *mailbox) Auth(string) (sasl.Server, error) {
	return sasl.NewPlainServer(func(_, _, password string) error {
		if password != "right" {
			return smtp.ErrAuthFailed
		}
		return nil
	}), nil
}

func (m *mailbox) Rcpt(to string, _ *smtp.RcptOptions) error {
	m.envelope += "Delivered-To: " + to + "\r\n"
	return nil
}

func (m *mailbox) Data(r io.Reader) error {
	data, err := io.ReadAll(r)
	m.received <- m.envelope + string(data)
	return err
}

func startMailServer(t *testing.T, config *tls.Config, implicitTLS bool, received chan<- string) (address string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	if implicitTLS {
		l = tls.NewListener(l, config)
	}
	s := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return &mailbox{received: received}, nil }))
	s.TLSConfig, s.ErrorLog = config, slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	var wg sync.WaitGroup
	wg.Go(func() { _ = s.Serve(l) })
	t.Cleanup(func() { _ = s.Close(); wg.Wait() })
	return l.Addr().String()
}

func TestMail(t *testing.T) {
	web := httptest.NewTLSServer(nil) // provides a certificate for 127.0.0.1
	web.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw}))
	m := message{cluster: "lab", firing: []*argonv1.Incident{{Text: "café is down"}}, resolved: []*argonv1.Incident{{Text: "disk is full"}}}
	for name, tt := range map[string]struct {
		server                      *tls.Config
		implicit, plaintext         bool
		ca, user, password, wantErr string
	}{
		"STARTTLS":       {server: web.TLS, ca: ca, user: "u", password: "right"},
		"implicit TLS":   {server: web.TLS, ca: ca, user: "u", password: "right", implicit: true},
		"plaintext":      {plaintext: true},
		"wrong password": {server: web.TLS, ca: ca, user: "u", password: "wrong", wantErr: "535"},
		"unknown CA":     {server: web.TLS, wantErr: "certificate"},
		"downgrade":      {wantErr: "STARTTLS"},
	} {
		t.Run(name, func(t *testing.T) {
			received := make(chan string, 1)
			spec := &argonv1.NotifierSpec{
				SmtpServer: startMailServer(t, tt.server, tt.implicit, received), SmtpUser: tt.user, SmtpPlaintext: tt.plaintext,
				CaPem: tt.ca, From: "argon@example.com", To: []string{"a@example.com", "b@example.com"},
			}
			err := destination{spec, tt.password}.mail(t.Context(), m, tt.implicit)
			if tt.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), tt.wantErr) {
					t.Errorf("got %v, want an error with %q", err, tt.wantErr)
				}
				return
			}
			must(t, err)
			text := <-received
			got, err := mail.ReadMessage(strings.NewReader(text))
			must(t, err)
			subject, err := new(mime.WordDecoder).DecodeHeader(got.Header.Get("Subject"))
			must(t, err)
			if subject != "[lab] WARNING: café is down (and 1 more)" || !slices.Equal(got.Header["Delivered-To"], spec.GetTo()) || !strings.Contains(text, "RESOLVED: disk is full") {
				t.Errorf("unexpected message:\n%s", text)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
