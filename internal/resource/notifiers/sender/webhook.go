package sender

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/httplimit"
)

// payload is the body of a webhook request. The format is documented in docs/how-to/notifications.md.
type payload struct {
	Text      string            `json:"text"`
	Cluster   string            `json:"cluster"`
	Incidents []payloadIncident `json:"incidents"`
}

type payloadIncident struct {
	Status string    `json:"status"`
	Key    string    `json:"key"`
	Text   string    `json:"text"`
	Since  time.Time `json:"since"`
}

func (m message) payload() payload {
	// Slack would interpret these characters as links and mentions.
	escaper := strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")
	p := payload{Text: escaper.Replace(strings.Join(m.lines(), "\n")), Cluster: m.cluster, Incidents: []payloadIncident{}}
	add := func(status string, incidents []*argonv1.Incident) {
		for _, i := range incidents {
			p.Incidents = append(p.Incidents, payloadIncident{status, i.GetKey(), i.GetText(), i.GetSince().AsTime().Truncate(time.Second)})
		}
	}
	add("firing", m.firing)
	add("resolved", m.resolved)
	return p
}

func (d destination) post(ctx context.Context, m message) error {
	body, err := json.Marshal(m.payload())
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, d.spec.GetWebhookUrl(), bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	if d.secret != "" {
		req.Header.Set("Authorization", "Bearer "+d.secret)
	}
	c := http.Client{
		Transport: &http.Transport{
			MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes,
			Proxy:                  http.ProxyFromEnvironment, TLSClientConfig: d.tlsConfig(), TLSHandshakeTimeout: sendTimeout,
			DisableKeepAlives: true,
		},
		// Following a redirect could drop the body, and would disclose the URL in the Referer header.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	res, err := c.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode/100 != 2 {
		return fmt.Errorf("HTTP status %d %s", res.StatusCode, http.StatusText(res.StatusCode))
	}
	return nil
}
