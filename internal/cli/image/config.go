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
func configDetails(i *argonv1.Image) (columns []output.Column[*argonv1.Image]) {
	add := func(name, text string) {
		if text != "" {
			columns = append(columns, output.Column[*argonv1.Image]{
				Name: name, Value: func(*argonv1.Image) output.Cell { return output.Plain(text) },
			})
		}
	}
	c := i.GetStatus().GetConfig()
	var labels []string
	for _, key := range slices.Sorted(maps.Keys(c.GetLabels())) {
		labels = append(labels, key+"="+c.GetLabels()[key])
	}
	add("source digest", i.GetStatus().GetSourceDigest())
	add("entrypoint", quoteWords(c.GetEntrypoint()...))
	add("command", quoteWords(c.GetCommand()...))
	add("user", quoteWords(c.GetUser()))
	add("workdir", quoteWords(c.GetWorkDir()))
	add("environment", quoteWords(c.GetEnvironment()...))
	add("stop signal", quoteWords(c.GetStopSignal()))
	add("exposed ports", quoteWords(c.GetExposedPorts()...))
	add("volumes", quoteWords(c.GetVolumes()...))
	if h := c.GetHealth(); h != nil {
		add("health check", fmt.Sprintf("%s (every %v, timeout %v, retries %d)",
			quoteWords(h.GetCommand()...), h.GetInterval().AsDuration(), h.GetTimeout().AsDuration(), h.GetRetries()))
	}
	add("labels", quoteWords(labels...))
	add("warnings", strings.Join(c.GetWarnings(), "; "))
	if i.GetStatus().GetAutomatic() {
		add("retention", "removed after 24 hours without use")
	}
	if i.GetStatus().GetUnusedSince() != nil {
		add("unused since", output.Time(i.GetStatus().GetUnusedSince()))
	}
	return columns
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
