package imagestore

import (
	"cmp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestParseConfig(t *testing.T) {
	for config, text := range map[string]string{
		`null`: ``,
		`{"Healthcheck":{"Test":["NONE"]},"OnBuild":["RUN x"],"Domainname":""}`:                                       ``,
		`{"Volumes":{"/b":{},"/a":{}},"User":"7"}`:                                                                    `user:"7" volumes:["/a","/b"]`,
		`{"Healthcheck":{"Test":["CMD-SHELL","a b"]},"Shell":["bash","-c"]}`:                                          `health{command:["bash","-c","a b"] interval{seconds:30} timeout{seconds:30} retries:3}`,
		`{"Healthcheck":{"Test":["CMD","a"],"Interval":1,"Timeout":2,"StartPeriod":3,"StartInterval":4,"Retries":5}}`: `health{command:"a" interval{nanos:1} timeout{nanos:2} start_period{nanos:3} start_interval{nanos:4} retries:5}`,
		`{"Healthcheck":{"Test":["CMD","a"],"Retries":-1}}`:                                                           `warnings:"HEALTHCHECK is ignored: a duration or the retry count is out of range"`,
		`{"StopTimeout":5,"NetworkDisabled":true}`:                                                                    `warnings:'unsupported configuration fields are ignored: "NetworkDisabled, StopTimeout"'`,
	} {
		want := &argonv1.ImageConfig{}
		got, err := parseConfig([]byte(`{"config":` + config + `}`))
		if err := cmp.Or(err, prototext.Unmarshal([]byte(text), want)); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s: got %v (error %v), want %v", config, got, err, want)
		}
	}
}

// Any accepted configuration fits in a catalog record.
func FuzzParseConfig(f *testing.F) {
	f.Add([]byte("{\"config\":{\"User\":\"\xff\",\"Healthcheck\":{\"Test\":[\"CMD\"]}}}"))
	f.Add([]byte(`{"config":{"Env":["` + strings.Repeat("x", maxConfigBytes) + `"]}}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		config, _ := parseConfig(raw)
		if data, err := proto.Marshal(config); err != nil || len(data) > maxConfigBytes {
			t.Errorf("record has %d bytes, error %v", len(data), err)
		}
	})
}
