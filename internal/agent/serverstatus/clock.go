package serverstatus

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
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

// Peers returns the URL of another server's API, and a transport for it.
type Peers func(serverID string) (*url.URL, http.RoundTripper, error)

// compareClocks repeats the measurement until ctx is done.
func (r *Reporter) compareClocks(ctx context.Context) {
	for pause := sampleInterval; backoff.Sleep(ctx, pause) == nil; {
		st := r.View.State()
		pause = max(clockInterval, time.Duration(st.Servers.Len())*clockSpacing)
		bounded, cancel := r.View.WithTimeout(ctx, clockTimeout)
		err := r.compareClock(bounded, st)
		cancel()
		if err != nil {
			r.Log.Debug("failed to compare the clock with a voter's", "err", err)
		}
	}
}

// compareClock measures the offset from the reference that all servers choose: the first live voter.
func (r *Reporter) compareClock(ctx context.Context, st *catalog.State) error {
	for _, voter := range st.Voters() {
		switch id := voter.GetMeta().GetId(); {
		case id == r.ServerID:
			r.clockOffset.Store(0)
			return nil
		case st.Leases.Has(id):
			return r.measureClock(ctx, id)
		}
	}
	return nil
}

func (r *Reporter) measureClock(ctx context.Context, reference string) error {
	base, transport, err := r.Peers(reference)
	if err != nil {
		return err
	}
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
	offset := nextOffset(time.Duration(r.clockOffset.Load()), sent, time.Now(), date)
	r.clockOffset.Store(int64(offset))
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
