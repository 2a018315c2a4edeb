package webconsole

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource/consolecert"
)

const (
	orderTimeout = 3 * time.Minute
	// The delay after a failed order doubles from firstRetry to maxRetry. That stays within Let's
	// Encrypt's limit of five failed validations per hour.
	firstRetry, maxRetry = 3 * time.Minute, 3 * time.Hour
	// checkInterval bounds the time between passes, because the wall clock may be stepped.
	checkInterval = time.Hour
	// catalogRetry is the delay after a failure to read or write the catalog.
	catalogRetry = 5 * time.Second
)

// CertificateLeader orders and renews the ACME certificate, and keeps the certificate's status in the cluster
// record. Vault and Log are required.
type CertificateLeader struct {
	consolecert.Vault
	Log *slog.Logger

	attempts attempts
}

// attempts records the failed orders since the settings last changed.
type attempts struct {
	config   orderConfig
	failures int
	retryAt  time.Time
	problem  string
}

// after returns the record that follows an order with the given result.
func (a attempts) after(err error, now time.Time) attempts {
	next := attempts{config: a.config}
	if err != nil {
		next.failures = a.failures + 1
		next.retryAt = now.Add(backoff.Exponential{Initial: firstRetry, Max: maxRetry}.After(next.failures))
		next.problem = strings.ToValidUTF8(fmt.Sprintf("%.500s", err), "?") // The CA controls the text.
	}
	return next
}

// Run runs on the cluster's leader until ctx is done.
func (l *CertificateLeader) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := l.View.ChangedAmong(catalog.KindCluster, catalog.KindSecret)
		delay, err := l.step(ctx, l.View.State())
		if err != nil && ctx.Err() == nil {
			l.Log.Warn("failed to update console certificate; retrying", "err", err)
			delay = catalogRetry
		}
		select {
		case <-changed:
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
	return nil
}

// step takes the next action, and returns the time until another one is due.
func (l *CertificateLeader) step(ctx context.Context, st *catalog.State) (time.Duration, error) {
	config := configOf(st)
	if config != l.attempts.config {
		l.attempts = attempts{config: config}
	}
	c, err := l.Load(ctx, st)
	if err != nil {
		return 0, err
	}
	if config.directory == "" && c.Directory != "" {
		return 0, l.Discard(ctx, st)
	}
	delay := checkInterval
	if config.directory != "" {
		delay = min(delay, max(config.due(c).Sub(l.Now()), l.attempts.retryAt.Sub(l.Now())))
	}
	if delay <= 0 {
		err := l.renew(ctx, config)
		l.attempts = l.attempts.after(err, l.Now())
		l.Log.Info("ACME order finished", "name", config.name, "err", err)
		return 0, nil
	}
	if old := cmp.Or(st.Cluster.GetConsole(), &argonv1.ConsoleStatus{}); !proto.Equal(old, c.Status(old, l.attempts.problem)) {
		_, err = l.Describe(ctx, c, l.attempts.problem)
	}
	return delay, err
}

// renew orders and stores a certificate. It gives up if the settings change.
func (l *CertificateLeader) renew(ctx context.Context, config orderConfig) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	watcher.Go(func() { defer cancel(); l.awaitOtherConfig(ctx, config) })

	key, err := l.EnsureAccountKey(ctx)
	if err != nil {
		return fmt.Errorf("create account key: %w", err)
	}
	if err := awaitResponders(ctx, l.View); err != nil {
		return err
	}
	c, err := config.order(ctx, key)
	if err != nil {
		return err
	}
	if !config.due(c).After(l.Now()) { // Storing it would start the next order without a delay.
		return errors.New("the CA returned a certificate that is for another name or already due for renewal")
	}
	return l.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if configOf(st) != config {
			return nil
		}
		return l.Put(ctx, st, txn, c)
	})
}

func (l *CertificateLeader) awaitOtherConfig(ctx context.Context, config orderConfig) {
	for {
		changed := l.View.ChangedAmong(catalog.KindCluster)
		if configOf(l.View.State()) != config {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
