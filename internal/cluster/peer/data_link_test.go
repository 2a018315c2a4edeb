package peer

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestDataLinks makes one connection per step. It checks which addresses are dialed, and that the
// last successful dial is returned.
func TestDataLinks(t *testing.T) {
	type step struct {
		after time.Duration
		// link holds the simulated result of each attempt to dial the server's data address.
		link []error
		want string
	}
	silent, refused := os.ErrDeadlineExceeded, syscall.ECONNREFUSED
	for _, tt := range []struct {
		name, address string
		steps         []step
		// failed is the address that the monitor reports as failed, and silent is the address that
		// stops responding after the first step.
		failed, silent string
	}{
		{"none", "", []step{{0, nil, "ordinary"}}, "", ""},
		{"answers", "link", []step{{0, []error{nil}, "link"}, {0, []error{nil}, "link"}}, "", ""},
		{"unresponsive address is skipped for a while", "link", []step{
			{0, []error{silent}, "link ordinary"},
			{linkBackoff - 1, nil, "ordinary"},
			{1, []error{nil}, "link"},
		}, "", ""},
		{"refusing address is tried every time", "link", []step{
			{0, []error{refused, refused}, "link ordinary link"},
			{0, []error{nil}, "link"},
		}, "", ""},
		{"starting server", "link", []step{{0, []error{refused, nil}, "link ordinary link"}}, "", ""},
		{"failed data address is skipped", "link", []step{{0, nil, "ordinary"}}, "link:0", ""},
		{"main address fails during the backoff", "link", []step{
			{0, []error{silent}, "link ordinary"},
			{0, []error{nil}, "ordinary link"},
			{0, []error{nil}, "link"},
		}, "", "ordinary"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			now := time.Now()
			l := &dataLinks{now: func() time.Time { return now }, failed: func(address, _ string) bool { return address == tt.failed }}
			s := &argonv1.Server{Address: "ordinary", DataAddress: tt.address, Roles: record.AllRoles()}
			for i, step := range tt.steps {
				now = now.Add(step.after)
				var tried []string
				var last *tls.Conn
				answers := slices.Clone(step.link)
				got, err := l.connect(t.Context(), s, func(address string, _ time.Duration) (*tls.Conn, error) {
					tried = append(tried, address)
					if i > 0 && address == tt.silent {
						return nil, silent
					}
					if address == "link" {
						err := answers[0]
						if answers = answers[1:]; err != nil {
							return nil, err
						}
					}
					here, there := net.Pipe()
					t.Cleanup(func() { _ = errors.Join(here.Close(), there.Close()) })
					last = tls.Client(here, &tls.Config{MinVersion: tls.VersionTLS13})
					return last, nil
				})
				if err != nil || got != last || strings.Join(tried, " ") != step.want {
					t.Errorf("connection %d: tried %v, want %s; got the last connection: %v; error: %v", i, tried, step.want, got == last, err)
				}
			}
		})
	}
}
