package ops

import (
	"maps"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MaxLabels is more than anything needs, and what every server can keep in memory.
const MaxLabels = 32

// SetLabels gives a record labels, after others were taken away.
func SetLabels(kind string, meta *argonv1.Meta, set map[string]string, remove []string) error {
	if len(set)+len(remove) == 0 {
		return nil
	}
	labels, is := maps.Clone(meta.GetLabels()), Resource{kind, meta.GetName()}
	if labels == nil {
		labels = map[string]string{}
	}
	for _, k := range remove {
		delete(labels, k)
	}
	for k, v := range set {
		if k == "" || len(k)+len(v) > 1024 || strings.ContainsAny(k, "=,\n") {
			return Invalidf("%s: label %.20q: write it KEY=VALUE, at most 1024 bytes", is, k)
		}
		labels[k] = v
	}
	if n := len(labels); n > MaxLabels {
		return Invalidf("%s: %d labels: at most %d", is, n, MaxLabels)
	}
	meta.Labels = labels
	return nil
}
