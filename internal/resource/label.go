package resource

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MaxLabels limits the number of labels per record. It is generous, but small enough for every
// server to keep all labels in memory.
const MaxLabels = 32

// CheckLabels validates the labels of a record or of a selector.
func CheckLabels(labels map[string]string) error {
	for k, v := range labels {
		if k == "" || len(k)+len(v) > 1024 || strings.ContainsAny(k, "=,\n") {
			return fmt.Errorf("invalid label %.20q (want KEY=VALUE, at most 1024 bytes)", k)
		}
	}
	if n := len(labels); n > MaxLabels {
		return fmt.Errorf("too many labels: %d (limit %d)", n, MaxLabels)
	}
	return nil
}

// SetLabels updates a record's labels. It first deletes the keys listed in the "remove" argument,
// and then adds the labels in the "set" argument. An added label no longer counts as inherited from
// a clone's source, even if its value is unchanged.
func SetLabels(kind string, meta *argonv1.Meta, set map[string]string, remove []string) error {
	if len(set)+len(remove) == 0 {
		return nil
	}
	labels, is := maps.Clone(meta.GetLabels()), Object{kind, meta.GetName()}
	if labels == nil {
		labels = map[string]string{}
	}
	for _, k := range remove {
		delete(labels, k)
	}
	maps.Copy(labels, set)
	if err := CheckLabels(labels); err != nil {
		return Invalidf("%s: %w", is, err)
	}
	meta.Labels = labels
	meta.InheritedLabels = slices.DeleteFunc(slices.Clone(meta.GetInheritedLabels()), func(k string) bool {
		_, isSet := set[k]
		return isSet || slices.Contains(remove, k)
	})
	return nil
}

// InheritLabels copies the labels of a source record to its new clone, so that the same firewall
// rules apply to the clone. It marks the labels as inherited, so that `argon apply` does not prune
// the clone because of them.
func InheritLabels(meta, source *argonv1.Meta) {
	meta.Labels = maps.Clone(source.GetLabels())
	meta.InheritedLabels = slices.Sorted(maps.Keys(source.GetLabels()))
}

// CheckSelector refuses KEY!=VALUE, which would otherwise select nothing.
func CheckSelector(selector map[string]string) error {
	for key := range selector {
		if strings.HasSuffix(key, "!") {
			return Invalidf("invalid selector %.40q: negation is not supported (want KEY=VALUE)", key+"=")
		}
	}
	return nil
}
