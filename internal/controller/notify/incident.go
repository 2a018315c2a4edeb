package notify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
)

// These limits bound the size of a message and of a notifier's record. Incidents are limited per
// condition, so that many minor warnings cannot hide a server that is down.
const (
	maxPerCondition = 50
	maxKeyBytes     = 150
)

// problems maps the key of each current warning to its text.
type problems map[string]string

func (p problems) add(warnings []apiview.Warning) {
	for _, w := range warnings {
		if len(w.Parts) > 0 {
			p.add(w.Parts)
			continue
		}
		key, text := sender.Sanitize(w.Key, maxKeyBytes), w.GetText()
		if earlier, ok := p[key]; ok {
			text = earlier + "; " + text
		}
		p[key] = sender.Sanitize(text, sender.MaxTextBytes)
	}
}

// limited replaces the problems of each condition that exceed maxPerCondition with one summary.
// Problems that already have an incident take precedence.
func (p problems) limited(open []*argonv1.Incident) problems {
	kept, rest, count := problems{}, maps.Clone(p), map[string]int{}
	admit := func(key string) {
		condition, _, _ := strings.Cut(key, "/")
		if count[condition]++; count[condition] <= maxPerCondition {
			kept[key] = p[key]
		} else {
			kept[condition+"/more"] = fmt.Sprintf("%d more %s warnings", count[condition]-maxPerCondition, condition)
		}
		delete(rest, key)
	}
	for _, i := range open {
		if _, ok := p[i.GetKey()]; ok {
			admit(i.GetKey())
		}
	}
	for _, key := range slices.Sorted(maps.Keys(rest)) {
		admit(key)
	}
	return kept
}

// tracker decides when the incidents of one notifier begin and end.
type tracker struct {
	// open holds the incidents that have been reported.
	open []*argonv1.Incident
	// pending holds, by key, the time at which an unreported problem appeared or a reported problem
	// disappeared.
	pending map[string]time.Time
}

// observe returns the changes that have lasted for at least delay. It returns them again until
// reported is called.
func (t *tracker) observe(now time.Time, current problems, delay time.Duration) (firing, resolved []*argonv1.Incident) {
	unreported, previous := current.limited(t.open), t.pending
	t.pending = map[string]time.Time{}
	due := func(key string) bool {
		t.pending[key] = cmp.Or(previous[key], now)
		return now.Sub(t.pending[key]) >= delay
	}
	for _, i := range t.open {
		if _, ongoing := unreported[i.GetKey()]; !ongoing && due(i.GetKey()) {
			resolved = append(resolved, i)
		}
		delete(unreported, i.GetKey())
	}
	for _, key := range slices.Sorted(maps.Keys(unreported)) {
		if due(key) {
			firing = append(firing, &argonv1.Incident{Key: key, Text: unreported[key], Since: timestamppb.New(t.pending[key])})
		}
	}
	return firing, resolved
}

// reported records that the results of observe have been delivered.
func (t *tracker) reported(firing, resolved []*argonv1.Incident) {
	t.open = slices.DeleteFunc(slices.Concat(t.open, firing), func(i *argonv1.Incident) bool { return slices.Contains(resolved, i) })
	for _, i := range slices.Concat(firing, resolved) {
		delete(t.pending, i.GetKey())
	}
}
