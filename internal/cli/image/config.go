package image

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// configDetails returns a column for each part of a container image's configuration that is set.
func configDetails(i *argonv1.Image) []output.Column[*argonv1.Image] {
	var fields output.Fields[*argonv1.Image]
	c := i.GetStatus().GetConfig()
	var labels []string
	for _, key := range slices.Sorted(maps.Keys(c.GetLabels())) {
		labels = append(labels, key+"="+c.GetLabels()[key])
	}
	fields.Add("source digest", i.GetStatus().GetSourceDigest())
	fields.Add("entrypoint", quoteWords(c.GetEntrypoint()...))
	fields.Add("command", quoteWords(c.GetCommand()...))
	fields.Add("user", quoteWords(c.GetUser()))
	fields.Add("workdir", quoteWords(c.GetWorkDir()))
	fields.Add("environment", quoteWords(c.GetEnvironment()...))
	fields.Add("stop signal", quoteWords(c.GetStopSignal()))
	fields.Add("exposed ports", quoteWords(c.GetExposedPorts()...))
	fields.Add("volumes", quoteWords(c.GetVolumes()...))
	if h := c.GetHealth(); h != nil {
		fields.Add("health check", fmt.Sprintf("%s (every %v, timeout %v, retries %d)",
			quoteWords(h.GetCommand()...), h.GetInterval().AsDuration(), h.GetTimeout().AsDuration(), h.GetRetries()))
	}
	fields.Add("labels", quoteWords(labels...))
	fields.Add("warnings", strings.Join(c.GetWarnings(), "; "))
	if i.GetStatus().GetAutomatic() {
		fields.Add("retention", "removed after 24 hours without use")
	}
	if i.GetStatus().GetUnusedSince() != nil {
		fields.Add("unused since", output.Time(i.GetStatus().GetUnusedSince()))
	}
	return fields
}

// quoteWords joins words with spaces, and quotes those that contain spaces or control characters.
func quoteWords(words ...string) string {
	words = slices.Clone(words)
	for n, word := range words {
		if strings.ContainsFunc(word, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }) {
			words[n] = strconv.Quote(word)
		}
	}
	return strings.Join(words, " ")
}
