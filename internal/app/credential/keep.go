package credential

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// failuresPerWarning is the number of consecutive renewal failures between two warnings. That many
// retries take about an hour.
const failuresPerWarning = 60

// Keep keeps the certificate in dir valid. The renew callback replaces the certificate and returns
// the time of the next renewal. If dir has no certificate, Keep calls renew once before it returns,
// so that the container finds a certificate when it starts. The returned function performs the
// later renewals, and runs until ctx ends.
func Keep(ctx context.Context, dir string, log *slog.Logger, renew func(context.Context) (time.Time, error)) (run func()) {
	retry := backoff.Exponential{Initial: time.Second, Max: time.Minute}
	failures := 0
	attempt := func() (pause time.Duration) {
		next, err := renew(ctx)
		if err == nil {
			if failures > 0 {
				log.Info("renewed app certificate", "failures", failures)
			}
			failures = 0
			return time.Until(next)
		}
		if failures++; failures%failuresPerWarning == 1 && ctx.Err() == nil {
			log.Warn("failed to renew app certificate; retrying", "failures", failures, "err", err)
		}
		return retry.After(failures)
	}
	var pause time.Duration
	if _, err := os.Lstat(filepath.Join(dir, CertificateFile)); err != nil {
		pause = attempt()
	}
	return func() {
		for backoff.Sleep(ctx, pause) == nil {
			pause = attempt()
		}
	}
}
