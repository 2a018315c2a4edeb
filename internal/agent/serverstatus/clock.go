package serverstatus

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file measures how far this server's clock is from that of a voter. Nothing but a warning depends on the
// result, so the precision of HTTP's Date header, one second, is enough.

const (
	// clockInterval is the time between measurements in a small cluster. clockSpacing is the average time between
	// the measurements of two servers in a large one.
	clockInterval = time.Minute
	clockSpacing  = 100 * time.Millisecond
	clockTimeout  = 2 * time.Second
)

// clock holds the last measurement.
type clock struct {
	offset   time.Duration
	measured time.Time
}

// Peers returns the URL of another server's API, and a transport for it.
type Peers func(serverID string) (*url.URL, http.RoundTripper, error)

// update repeats the measurement if it is due. All servers choose the same reference: the first live voter.
func (c *clock) update(ctx context.Context, st *catalog.State, self string, peers Peers) error {
	if time.Since(c.measured) < max(clockInterval, time.Duration(st.Servers.Len())*clockSpacing) {
		return nil
	}
	for _, voter := range st.Voters() {
		switch id := voter.GetMeta().GetId(); {
		case id == self:
			c.offset = 0
			return nil
		case st.Leases.Has(id):
			c.measured = time.Now()
			return c.measure(ctx, id, peers)
		}
	}
	return nil
}

func (c *clock) measure(ctx context.Context, reference string, peers Peers) error {
	base, transport, err := peers(reference)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, clockTimeout)
	defer cancel()
	// "OPTIONS *" is HTTP's ping (RFC 9110, section 9.3.7).
	ping := &url.URL{Scheme: base.Scheme, Host: base.Host, Opaque: "*"}
	sent := time.Now()
	res, err := transport.RoundTrip((&http.Request{Method: http.MethodOptions, URL: ping, Header: http.Header{}}).WithContext(ctx))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	date, err := http.ParseTime(res.Header.Get("Date"))
	if err != nil {
		return fmt.Errorf("parse the Date header: %w", err)
	}
	c.offset = nextOffset(c.offset, sent, time.Now(), date)
	return nil
}

// nextOffset returns the offset that a response with the given date implies. It keeps the previous offset while the
// response is consistent with it, so that noise does not rewrite the server's record.
func nextOffset(previous time.Duration, sent, received, date time.Time) time.Duration {
	lowest, highest := sent.Sub(date)-time.Second, received.Sub(date)
	if previous >= lowest-time.Second && previous <= highest+time.Second {
		return previous
	}
	return (lowest/2 + highest/2).Round(time.Second)
}
