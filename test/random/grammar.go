package random

import (
	_ "embed"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
)

//go:embed operations.txt
var operationsText string

// operation is a template for the requests of one RPC.
type operation struct {
	weight        int
	rpc, template string
}

// grammar is the parsed form of operations.txt, which describes the syntax.
type grammar struct {
	rules           map[string]string
	features        map[string][]operation
	setup, recovery []operation
}

// parseGrammar parses operations.txt. TestGrammar detects mistakes in that file.
func parseGrammar() grammar {
	g := grammar{rules: map[string]string{}, features: map[string][]operation{}}
	feature := ""
	for line := range strings.Lines(strings.ReplaceAll(operationsText, "\n    ", " ")) {
		first, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		second, template, _ := strings.Cut(rest, " ")
		switch line[0] {
		case '#', '\n':
		case '[':
			feature = strings.Trim(first, "[]")
		case '$':
			g.rules[first[1:]] = template
		default:
			weight, _ := strconv.Atoi(first)
			g.features[feature] = append(g.features[feature], operation{weight, second, template})
		}
	}
	g.setup, g.recovery = g.features["setup"], g.features["recovery"]
	delete(g.features, "setup")
	delete(g.features, "recovery")
	return g
}

var (
	rulePattern = regexp.MustCompile(`\$\w+`)
	// choicePattern matches a choice that contains no other choice.
	choicePattern = regexp.MustCompile(`\??\([^()]*\)`)
)

// expand applies the rules and makes the choices of a template. Undefined rules and the names of
// objects stay in the result, because they depend on the cluster.
func (g grammar) expand(rng *rand.Rand, template string) string {
	text := rulePattern.ReplaceAllStringFunc(template, func(name string) string {
		if rule, ok := g.rules[name[1:]]; ok {
			return g.expand(rng, rule)
		}
		return name
	})
	for choicePattern.MatchString(text) {
		text = choicePattern.ReplaceAllStringFunc(text, func(choice string) string {
			if choice[0] == '?' && rng.IntN(4) > 0 {
				return ""
			}
			return pick(rng, strings.Split(strings.Trim(choice, "?()"), "|")...)
		})
	}
	return strings.Join(strings.Fields(text), " ")
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }
