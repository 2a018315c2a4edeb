package bus

import (
	"bufio"
	"reflect"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestGuardRejectsForgedMessages(t *testing.T) {
	for line, accepted := range map[string]bool{"MSG argon.response.1 SECRET2 0": true, "MSG argon.response.1 2 0": false} {
		g := guard{secret: "SECRET", input: bufio.NewReader(strings.NewReader(line + "\r\n\r\n"))}
		if err := g.next(nil); (err == nil) != accepted {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// A new setting is available to hostile apps at once. Check the setting's cost and the use of its strings, then update the counts.
func TestAllSettingsOfJetStreamAreKnown(t *testing.T) {
	for settings, known := range map[reflect.Type]int{
		reflect.TypeFor[server.StreamConfig](): 38, reflect.TypeFor[server.StreamSource](): 8, reflect.TypeFor[server.ConsumerConfig](): 35,
	} {
		if settings.NumField() != known {
			t.Errorf("%v has %d fields, of which %d have been reviewed", settings, settings.NumField(), known)
		}
	}
}
