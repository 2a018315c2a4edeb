package s3

import (
	"errors"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

var errCredentials = errors.New("missing or invalid credentials (want ACCESS_KEY:SECRET_KEY, " +
	"or lines that set only AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and optionally AWS_SESSION_TOKEN)")

// parseCredentials also accepts a shell script that exports the variables, and an AWS credentials file
// with one profile.
func parseCredentials(text string) (*credentials.Credentials, error) {
	text = strings.TrimSpace(text)
	if id, secret, _ := strings.Cut(text, ":"); id != "" && secret != "" && !strings.Contains(text, "\n") && !strings.Contains(id, "=") {
		return credentials.NewStaticV4(id, secret, ""), nil
	}
	var id, secret, token string
	variables := map[string]*string{"AWS_ACCESS_KEY_ID": &id, "AWS_SECRET_ACCESS_KEY": &secret, "AWS_SESSION_TOKEN": &token}
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' || line[0] == '[' {
			continue
		}
		name, value, _ := strings.Cut(strings.TrimPrefix(line, "export "), "=")
		variable := variables[strings.ToUpper(strings.TrimSpace(name))]
		if variable == nil || *variable != "" {
			return nil, errCredentials
		}
		*variable = strings.Trim(value, " \t\"'")
	}
	if id == "" || secret == "" {
		return nil, errCredentials
	}
	return credentials.NewStaticV4(id, secret, token), nil
}
