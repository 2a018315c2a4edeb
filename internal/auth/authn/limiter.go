package authn

import (
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"
)

// maxBuckets bounds the memory of a Limiter.
const maxBuckets = 50_000

// Bucket is a token bucket that allows Burst attempts at once, and one more per Interval.
type Bucket struct {
	Key      string
	Burst    int
	Interval time.Duration
}

// SourceBucket limits the failed logins from one IPv4 address or one IPv6 /64.
func SourceBucket(address string) Bucket {
	if a, err := netip.ParseAddr(address); err == nil && a.Unmap().Is6() {
		address = netip.PrefixFrom(a, 64).Masked().String()
	}
	return Bucket{"source " + address, 30, 5 * time.Second}
}

// PasswordBuckets limits the guesses of one user's password. A single source cannot empty the
// user's bucket, and so cannot lock the user out.
func PasswordBuckets(address, user string) []Bucket {
	source, account := SourceBucket(address), fmt.Sprintf("user %.64q", user)
	return []Bucket{source, {source.Key + " " + account, 5, time.Minute}, {account, 30, 10 * time.Second}}
}

// TOTPBucket limits the guesses of a second factor by callers who know the password.
func TOTPBucket(userID string) Bucket { return Bucket{"totp " + userID, 5, 5 * time.Minute} }

// Limiter holds token buckets by key. Unlike x/time/rate, it can return a token after the attempt,
// which lets it count failures only without admitting concurrent guesses. The zero value is ready,
// and it is safe for concurrent use.
type Limiter struct {
	mu sync.Mutex
	// fullAt holds the time at which each bucket is full again.
	fullAt map[string]time.Time
}

// Take removes a token from every bucket and returns 0. If a bucket is empty, Take removes nothing
// and returns how long to wait.
func (l *Limiter) Take(now time.Time, buckets ...Bucket) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range buckets {
		wait = max(wait, l.debt(now, b)-time.Duration(b.Burst-1)*b.Interval)
	}
	if wait > 0 {
		return wait
	}
	l.prune(now)
	for _, b := range buckets {
		l.fullAt[b.Key] = now.Add(l.debt(now, b) + b.Interval)
	}
	return 0
}

// Refund returns the tokens of a successful attempt.
func (l *Limiter) Refund(buckets ...Bucket) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range buckets {
		if at, ok := l.fullAt[b.Key]; ok {
			l.fullAt[b.Key] = at.Add(-b.Interval)
		}
	}
}

func (l *Limiter) debt(now time.Time, b Bucket) time.Duration {
	return max(0, l.fullAt[b.Key].Sub(now))
}

// prune keeps the map below maxBuckets. It forgets the fullest buckets first.
func (l *Limiter) prune(now time.Time) {
	if l.fullAt == nil {
		l.fullAt = map[string]time.Time{}
	}
	if len(l.fullAt) < maxBuckets {
		return
	}
	for debt := time.Second; len(l.fullAt) > maxBuckets/2; debt *= 2 {
		maps.DeleteFunc(l.fullAt, func(_ string, at time.Time) bool { return at.Sub(now) < debt })
	}
}
