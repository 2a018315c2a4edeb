package webconsole

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource/consolecert"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

const (
	challengePath = "/.well-known/acme-challenge/"
	// A server has selfCheckAttempts, selfCheckInterval apart, to start answering challenges.
	selfCheckAttempts = 20
	selfCheckInterval = 500 * time.Millisecond
	selfCheckTimeout  = 2 * time.Second
)

// validToken matches the base64url alphabet (RFC 8555, section 8.3).
var validToken = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

// ChallengeAddress returns the host and port on which a server answers HTTP-01 challenges, or "".
// The server that has the console IP answers there. Without a console IP, every voter answers.
func ChallengeAddress(st *catalog.State, serverID string) string {
	set, s := st.Cluster.GetSettings(), st.Servers.Get(serverID)
	if consoleip.ChallengePort(set) == 0 || !consoleip.IsVoter(s) ||
		set.GetConsoleIp() != "" && st.Cluster.GetConsole().GetServerId() != serverID {
		return ""
	}
	return net.JoinHostPort(cmp.Or(set.GetConsoleIp(), s.GetAddress()), strconv.Itoa(int(consoleip.ChallengePort(set))))
}

// ChallengeHandler answers HTTP-01 challenges. It answers for any token, so servers need not share
// pending orders. A response is of use only to the owner of the account key.
func ChallengeHandler(v consolecert.Vault) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, ok := strings.CutPrefix(r.URL.Path, challengePath)
		if !ok || !validToken.MatchString(token) {
			http.NotFound(w, r)
			return
		}
		response := ""
		key, err := v.AccountKey(r.Context(), v.View.State())
		if key != nil {
			response, err = (&acme.Client{Key: key}).HTTP01ChallengeResponse(token)
		}
		if key == nil || err != nil {
			http.Error(w, "ACME account key is unavailable", http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = io.WriteString(w, response) // The client may have disconnected.
	})
}

// awaitResponders waits until the servers answer challenges, because CAs limit failed validations.
func awaitResponders(ctx context.Context, view *catalog.View) error {
	for attempt := 1; ; attempt++ {
		err := checkResponders(ctx, view.State())
		if err == nil || attempt == selfCheckAttempts || backoff.Sleep(ctx, selfCheckInterval) != nil {
			return err
		}
	}
}

func checkResponders(ctx context.Context, st *catalog.State) error {
	err := errors.New("no server is available to answer challenges")
	for id, s := range st.Servers.All() {
		if address := ChallengeAddress(st, id); address != "" && st.Leases.Has(id) {
			if err = checkResponder(ctx, address); err != nil {
				return fmt.Errorf("server %s does not answer challenges on %s: %w", s.GetMeta().GetName(), address, err)
			}
		}
	}
	return err
}

func checkResponder(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, selfCheckTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+challengePath+"self-check", nil)
	if err != nil {
		return err
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("HTTP status %d", res.StatusCode)
	}
	return nil
}
