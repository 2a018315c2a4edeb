package logfile

import "testing"

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"fetching https://u:KEY@host/a.img?sig=KEY#KEY: refused": "fetching https://host/a.img refused",
		"https://u:KEY@KEY@host/x":                               "https://host/x",
		"https://host/it's.img?sig=KEY&n='1' is there":           "https://host/it's.img is there",
		`{"message":"Get \"https://host/y?sig=KEY\": refused"}`:  `{"message":"Get \"https://host/y\": refused"}`,
		"https://host/a/b@2x.img":                                "https://host/a/b@2x.img",
		"parse https://u:KEY/KEY#@host/x: invalid":               "parse https://host/x: invalid",
		"oci://host:5000/app@sha256:12":                          "oci://host:5000/app@sha256:12",
		"GET /install/argon1.ID.KEY.PIN failed":                  "GET /install/REDACTED failed",
		"user@host says nothing":                                 "user@host says nothing",
	} {
		if got := string(Redact([]byte(text))); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
