package cli

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

func TestNotifier(t *testing.T) {
	t.Parallel()
	s := startAPIServer(t)
	s.parts.Secrets = &secret.Keys{Dir: t.TempDir()}
	keyID, err := s.parts.Secrets.Generate()
	s.must(err)
	_, err = s.parts.Store.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.SecretKeyId = keyID })
	s.must(err)
	secrets, requests := s.state().Secrets.Len(), make(chan string, 1)
	hook := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requests <- r.URL.Path + " " + r.Header.Get("Authorization")
	}))
	defer hook.Close()
	wantRequest := func(want string) {
		t.Helper()
		s.argon("", "notifier", "test", "chat")
		if got := <-requests; got != want {
			t.Errorf("the webhook received %q, want %q", got, want)
		}
	}

	printed, ca := "", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: hook.Certificate().Raw})
	for _, value := range []string{"PRIVATE1", "PRIVATE2"} {
		documents := fmt.Sprintf(`{kind: notifier, name: chat, secret: %s, spec: {webhookUrl: "%s/%[1]s", caPem: %[3]q}}
---
{kind: notifier, name: mail, secret: %[1]s, spec: {smtpServer: "localhost:587", smtpUser: u, from: a@b, to: [c@d]}}`, value, hook.URL, ca)
		diff := runArgon(s.dir, documents, "diff", "-f", "-")
		printed += diff.out + diff.err + s.argon(documents, "apply", "-f", "-")
		s.argon(documents, "diff", "-f", "-") // fails if there is a difference
		wantRequest("/" + value + " Bearer " + value)
	}
	for _, command := range []string{"notifier ls -o json", "notifier show chat", "notifier set chat --delay 1m", "get notifier -o yaml"} {
		printed += s.argon("", strings.Fields(command)...)
	}
	for n := range s.state().Notifiers.Values() {
		if strings.Contains(n.String(), "PRIVATE") {
			t.Errorf("the catalog holds a credential in plain text: %v", n)
		}
	}
	if t.Log(printed); strings.Contains(printed, "PRIVATE") {
		t.Error("the output contains a credential")
	}

	if r := runArgon(s.dir, "", "notifier", "set", "chat", "--webhook", "https://localhost/other"); !strings.Contains(r.err, "stored secret") {
		t.Errorf("the token may be sent to another host: %s", r.err)
	}
	s.argon("", "notifier", "set", "chat", "--secret-file", "", "--webhook", hook.URL+"/[redacted]")
	wantRequest("/PRIVATE2 ")
	s.argon("", "notifier", "remove", "chat", "mail")
	if s.state().Secrets.Len() != secrets {
		t.Error("a secret outlived its notifier")
	}
}

func TestNotifierRejectsBadInput(t *testing.T) {
	t.Parallel()
	s := startAPIServer(t)
	for flags, want := range map[string]string{
		"":                                "either a webhook URL or an SMTP server",
		"--webhook http://h --smtp h:25":  "either a webhook URL or an SMTP server",
		"--webhook ftp://h/PRIVATE":       "invalid webhook URL",
		"--webhook http://h --to a@b":     "cannot have a sender",
		"--webhook http://h --delay -1s":  "delay: invalid value",
		"--smtp h":                        "want HOST:PORT",
		"--smtp h:25 --from a@b":          "at least one recipient",
		"--smtp h:25 --from a@b --to ops": "invalid email address",
		"--smtp h:25 --from a@b --to c@d --smtp-user u":     "both a user and a password",
		"--smtp h:465 --from a@b --to c@d --smtp-plaintext": "cannot be combined",
	} {
		r := runArgon(s.dir, "", strings.Fields("notifier create n "+flags)...)
		if r.code == 0 || !strings.Contains(r.err, want) || strings.Contains(r.err, "PRIVATE") {
			t.Errorf("%s: got %q, want %q", flags, r.err, want)
		}
	}
}
