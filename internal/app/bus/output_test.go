package bus

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"
)

func TestOutputFilter(t *testing.T) {
	deep := strings.Repeat("a.", maxDefinitionTokens) // The limit allows one such subject, but not two.
	for name, tc := range map[string]struct {
		output string
		want   error
	}{
		"ordinary":           {"PING\r\nLS+ a\r\nLS+ a q 1\r\nLMSG a 9\r\nCONNECT\r\n\r\nHMSG a r 1 2\r\nhb\r\nLS- a q\r\nPONG\r\n", io.EOF},
		"CONNECT":            {"CONNECT {}\r\n", errForged},
		"INFO":               {"INFO {}\r\n", errForged},
		"lower case":         {"lmsg a 0\r\n\r\n", errForged},
		"bare line feed":     {"LMSG a 0\n\r\n", errForged},
		"carriage return":    {"LMSG a 1\r0\r\n\r\n", errForged},
		"Unicode space":      {"LS+ \u00a0\r\n", errForged},
		"tab":                {"LS+ a\tq\t1\r\n", errForged},
		"many tokens":        {"LS+ " + deep + "x\r\nLS+ " + deep + "y\r\n", errForged},
		"long subject":       {"LS+ " + deep + "x\r\nLS+ " + strings.Repeat("a", maxDefinitionBytes) + "\r\n", errForged},
		"long line":          {"LMSG " + strings.Repeat("a", maxLineBytes) + " 0\r\n\r\n", errForged},
		"new weight":         {"LS+ " + deep + "x q 1\r\nLS+ " + deep + "x q 2\r\n", io.EOF},
		"unsubscribed":       {"LS+ " + deep + "x q 1\r\nLS- " + deep + "x q\r\nLS+ " + deep + "y\r\n", io.EOF},
		"other subscription": {"LS+ " + deep + "x q 1\r\nLS- " + deep + "x q 1\r\nLS+ " + deep + "y\r\n", errForged},
		"two spaces":         {"LS+ a q  1\r\n", errForged},
	} {
		t.Run(name, func(t *testing.T) {
			filter, output := newOutputFilter(quota{streams: 1}), bufio.NewReader(strings.NewReader(tc.output))
			var err error
			for err == nil {
				var f frame
				if f, err = readFrame(output); err == nil {
					_, err = filter.check(f)
				}
			}
			if !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}

func TestOutputFilterDropsRepeatedSubscriptions(t *testing.T) {
	filter := newOutputFilter(quota{streams: 1})
	for i, step := range []struct {
		line string
		pass bool
	}{{"LS+ a", true}, {"LS+ a", false}, {"LS- a", true}, {"LS+ a", true}, {"LS+ a q 1", true}, {"LS+ a q 2", true}} {
		if pass, err := filter.check(frame{verb: step.line[:3], raw: []byte(step.line + "\r\n")}); pass != step.pass || err != nil {
			t.Errorf("step %d, %s: got %t, %v", i, step.line, pass, err)
		}
	}
}
