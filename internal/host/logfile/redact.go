package logfile

import (
	"bytes"
	"regexp"
)

// urlSecrets matches a URL's credentials, query and fragment. The pattern for credentials has two
// alternatives. The second alternative matches a password that contains an unescaped "/", "?" or
// "#". Such a password can appear when an error message quotes a mistyped URL. The pattern does not
// mistake a port followed by a path for a password.
var urlSecrets = regexp.MustCompile(`(\w+://)(?:[^\s/?#"]*@|[^\s/:"\[]+:\d*[^\d\s/"][^\s"]*@)?([^\s?#"]*)(?:[?#](?:[^\s"\\]|\\[^"])*)?`)

// joinToken matches a join token.
var joinToken = regexp.MustCompile(`argon1\.[\w.-]+`)

// Redact removes join tokens from text, and strips credentials, queries and fragments from its
// URLs.
func Redact(text []byte) []byte {
	text = joinToken.ReplaceAll(text, []byte("REDACTED"))
	if !bytes.Contains(text, []byte("://")) {
		return text
	}
	return urlSecrets.ReplaceAll(text, []byte("$1$2"))
}
