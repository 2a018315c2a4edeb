// Package certificates holds the leader's loop that obtains and renews the certificates of the console and of routes
// (docs/decisions/0096 and 0124). Only the leader orders, so the cluster orders each certificate once. Package
// resource/webcert stores the certificates, and package agent/frontend hands them to each server.
package certificates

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
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

const (
	orderTimeout = 5 * time.Minute
	// maxOrders limits the concurrent orders from each source. Beyond it, each project can still have one, and so can the console.
	maxOrders = 4
	// checkInterval bounds the time between passes, because the wall clock may be stepped.
	checkInterval = time.Hour
	// catalogRetry is the delay after a failure to read or write the catalog.
	catalogRetry = 5 * time.Second
	// maxSpare limits the ACME certificates that are kept for hosts without routes.
	maxSpare = 100
)

var (
	// caBackoff stays within Let's Encrypt's limit on failed validations, although an order may try two challenges.
	caBackoff = backoff.Exponential{Initial: 6 * time.Minute, Max: 3 * time.Hour}
	// localBackoff applies if an order has failed before it reached a CA.
	localBackoff = backoff.Exponential{Initial: catalogRetry, Max: 5 * time.Minute}
)

// Leader keeps the certificates and their status up to date. All fields are required.
type Leader struct {
	webcert.Vault

	Log *slog.Logger
}

// loop is the state of one Leader.Run.
type loop struct {
	Leader

	// attempts is indexed by the name of the certificate's secret.
	attempts map[string]*attempts
	results  chan result
	orders   sync.WaitGroup
}

// attempts records the orders since a request last changed.
type attempts struct {
	request request
	// cancel is set while an order is in progress.
	cancel   context.CancelFunc
	failures int
	retryAt  time.Time
	problem  string
}

type result struct {
	of  *attempts
	err error
}

// Run runs on the cluster's leader until ctx is done.
func (l Leader) Run(ctx context.Context) error {
	run := &loop{Leader: l, attempts: map[string]*attempts{}, results: make(chan result)}
	defer run.orders.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for ctx.Err() == nil {
		changed := l.View.ChangedAmong(catalog.KindCluster, catalog.KindSecret, catalog.KindRoute, catalog.KindDomain)
		delay, err := run.step(ctx, l.View.State())
		if err != nil && ctx.Err() == nil {
			l.Log.Warn("failed to update certificates; retrying", "err", err)
			delay = catalogRetry
		}
		select {
		case r := <-run.results:
			l.Log.Info("certificate order finished", "host", r.of.request.host, "err", r.err)
			r.of.finish(r.err, l.Now())
		case <-changed:
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
	return nil
}

func (a *attempts) finish(err error, now time.Time) {
	if a.cancel = nil; err == nil {
		a.failures, a.problem = 0, ""
		return
	}
	delays := localBackoff
	if errors.Is(err, errCA) {
		delays = caBackoff
	}
	a.failures++
	a.retryAt = now.Add(delays.After(a.failures))
	a.problem = strings.ToValidUTF8(fmt.Sprintf("%.500s", err), "?") // The CA controls the text.
}

// step starts the orders that are due, and records the status. It returns the time until another order is due.
func (l *loop) step(ctx context.Context, st *catalog.State) (delay time.Duration, failures error) {
	requests := requestsOf(st)
	l.forgetChanged(requests)
	delay = checkInterval
	for name, r := range requests {
		a := cmp.Or(l.attempts[name], &attempts{request: r})
		l.attempts[name] = a
		c, err := l.Load(ctx, webcert.Secret(st, name))
		if err == nil {
			if wait := max(r.due(c).Sub(l.Now()), a.retryAt.Sub(l.Now())); wait > 0 {
				delay = min(delay, wait)
			} else {
				l.start(ctx, a)
			}
			err = l.describeRoutes(ctx, a, c)
		}
		failures = cmp.Or(failures, err)
	}
	return delay, cmp.Or(failures, l.updateConsole(ctx, st), l.discardUnused(ctx, st, requests))
}

func (l *loop) forgetChanged(requests map[string]request) {
	for name, a := range l.attempts {
		if a.request != requests[name] {
			if delete(l.attempts, name); a.cancel != nil {
				a.cancel()
			}
		}
	}
}

// mayStart reports whether an order is not in progress yet, and has a free slot.
func (l *loop) mayStart(a *attempts) bool {
	running, projectHasOne := 0, false
	for _, other := range l.attempts {
		if other.cancel != nil && other.request.source == a.request.source {
			running++
			projectHasOne = projectHasOne || other.request.project == a.request.project
		}
	}
	return a.cancel == nil && (running < maxOrders || !projectHasOne)
}

// start begins an order if it may. The end of each order causes another step.
func (l *loop) start(ctx context.Context, a *attempts) {
	if !l.mayStart(a) {
		return
	}
	orderCtx, cancel := context.WithTimeout(ctx, orderTimeout)
	a.cancel = cancel
	l.orders.Go(func() {
		defer cancel()
		err := panics.Catch(func() error { return l.renew(orderCtx, a.request) })
		select {
		case l.results <- result{a, err}:
		case <-ctx.Done():
		}
	})
}

// renew obtains and stores a certificate.
func (l Leader) renew(ctx context.Context, r request) (err error) {
	c := webcert.Certificate{Origin: r.origin}
	if c.TLS, err = l.obtain(ctx, r); err != nil {
		return err
	}
	if !r.due(c).After(l.Now()) { // Storing it would start the next order without a delay.
		return fmt.Errorf("%w: the certificate is for another name or already due for renewal", errCA)
	}
	err = l.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if requestsOf(st)[r.secret] != r {
			return nil
		}
		return l.Put(ctx, st, txn, r.secret, c)
	})
	if err != nil && r.source == fromACME {
		return fmt.Errorf("%w: store the certificate: %w", errCA, err)
	}
	return err
}

// describeRoutes records a certificate's status in the routes of its host, and removes a finished challenge.
func (l *loop) describeRoutes(ctx context.Context, a *attempts, c webcert.Certificate) error {
	if a.request.isConsole() {
		return nil
	}
	status := &argonv1.RouteCertificate{Source: a.request.sourceOf(c), Problem: a.problem}
	if c.TLS != nil {
		status.Issuer, status.Expires = webcert.Issuer(c.TLS.Leaf), timestamppb.New(c.TLS.Leaf.NotAfter)
	}
	return l.changeRoutes(ctx, a.request.host, func(r *catalogv1.Route) {
		if r.Certificate = status; a.cancel == nil {
			r.ChallengeToken = ""
		}
	})
}

func (l Leader) changeRoutes(ctx context.Context, host string, change func(*catalogv1.Route)) error {
	const maxWrites = 32 // A transaction has a limited size. The write causes another step, which continues.
	return l.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		writes := 0
		for old := range st.RoutesOfHost(host) {
			r := proto.CloneOf(old)
			if change(r); !proto.Equal(r, old) && writes < maxWrites {
				txn.Put(r)
				writes++
			}
		}
		return nil
	})
}

// updateConsole records the status of the console's certificate. It discards an ACME certificate once ACME is disabled.
func (l *loop) updateConsole(ctx context.Context, st *catalog.State) error {
	secret, problem := webcert.Secret(st, webcert.ConsoleSecret), ""
	c, err := l.Load(ctx, secret)
	switch a := l.attempts[webcert.ConsoleSecret]; {
	case err != nil:
		return err
	case a != nil:
		problem = a.problem
	case c.Origin != "":
		return l.Discard(ctx, secret)
	}
	if old := cmp.Or(st.Cluster.GetConsole(), &argonv1.ConsoleStatus{}); !proto.Equal(old, c.Status(old, problem)) {
		_, err = l.Describe(ctx, c, problem)
	}
	return err
}

// discardUnused deletes the certificates of hosts without routes. It keeps an ACME certificate until it is due, because
// CAs limit the certificates per name, and a route may be created again.
func (l *loop) discardUnused(ctx context.Context, st *catalog.State, requests map[string]request) error {
	spare := 0
	for _, secret := range webcert.Secrets(st, record.RouteCertificatePrefix) {
		host := strings.TrimPrefix(secret.GetMeta().GetName(), record.RouteCertificatePrefix)
		if _, used := requests[secret.GetMeta().GetName()]; used {
			continue
		}
		c, err := l.Load(ctx, secret)
		if r := routeRequest(st, host); err == nil && r.source == fromACME && r.due(c).After(l.Now()) && spare < maxSpare {
			spare++
		} else if err := l.Discard(ctx, secret); err != nil {
			return err
		}
	}
	return nil
}
