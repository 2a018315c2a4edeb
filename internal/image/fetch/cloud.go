package fetch

import (
	_ "embed"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file resolves names such as "debian:13" to the cloud images that distributions publish.

// These limits keep the cluster's settings small, because every server has a copy.
const maxCloudImages, maxCloudURL = 64, 512

//go:embed cloud-images.txt
var defaultList string

var defaultCloudImages = sync.OnceValue(func() []*argonv1.CloudImage {
	list, _ := ParseCloudImages(defaultList) // A test checks it.
	return list
})

var cloudName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,23}:[a-z0-9][a-z0-9.-]{0,23}$`)

// IsCloudName reports whether text has the form of a cloud image's name.
func IsCloudName(text string) bool { return cloudName.MatchString(text) }

// IsRemote reports whether the source of a disk image is something that a server downloads.
func IsRemote(source string) bool { return strings.Contains(source, "://") || IsCloudName(source) }

// CloudImages returns the cluster's list of cloud images. The caller must not modify it.
func CloudImages(s *argonv1.Settings) []*argonv1.CloudImage {
	if len(s.GetCloudImages()) > 0 {
		return s.GetCloudImages()
	}
	return defaultCloudImages()
}

// CloudNames returns the names in a list, without duplicates.
func CloudNames(list []*argonv1.CloudImage) (names []string) {
	for _, i := range list {
		if !slices.Contains(names, i.GetName()) {
			names = append(names, i.GetName())
		}
	}
	return names
}

// FindCloudImage returns the named image for the first architecture that has one.
func FindCloudImage(list []*argonv1.CloudImage, name string, architectures []argonv1.Architecture) (*argonv1.CloudImage, error) {
	names := CloudNames(list)
	if !slices.Contains(names, name) {
		return nil, fmt.Errorf("unknown cloud image %s (want one of %s)", name, strings.Join(names, ", "))
	}
	for _, a := range architectures {
		for _, i := range list {
			if i.GetName() == name && i.GetArchitecture() == a {
				return i, nil
			}
		}
	}
	return nil, fmt.Errorf("cloud image %s is not available for %s", name, record.FormatArchitectures(architectures))
}

// ParseCloudImages parses a list in the format of cloud-images.txt.
func ParseCloudImages(text string) (list []*argonv1.CloudImage, _ error) {
	for n, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if len(words) != 4 {
			return nil, fmt.Errorf("line %d: want NAME ARCHITECTURE URL CHECKSUMS", n+1)
		}
		architecture, known := record.ParseArchitecture(words[1])
		if !known {
			return nil, fmt.Errorf("line %d: unknown architecture %.20q", n+1, words[1])
		}
		checksums, err := url.Parse(words[2])
		if err == nil {
			checksums, err = checksums.Parse(words[3])
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: invalid URL", n+1)
		}
		list = append(list, &argonv1.CloudImage{Name: words[0], Architecture: architecture, Url: words[2], ChecksumsUrl: checksums.String()})
	}
	return list, CheckCloudImages(list)
}

// CheckCloudImages validates a list. Its URLs must not contain credentials, because viewers can read the list.
func CheckCloudImages(list []*argonv1.CloudImage) error {
	if len(list) > maxCloudImages {
		return fmt.Errorf("too many cloud images: %d (limit %d)", len(list), maxCloudImages)
	}
	for n, i := range list {
		if !IsCloudName(i.GetName()) || i.GetArchitecture() == argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
			return fmt.Errorf("invalid cloud image %.60q (want a name such as debian:13, and an architecture)", i.GetName())
		}
		if _, err := FindCloudImage(list[:n], i.GetName(), []argonv1.Architecture{i.GetArchitecture()}); err == nil {
			return fmt.Errorf("cloud image %s is listed twice for one architecture", i.GetName())
		}
		for _, address := range []string{i.GetUrl(), i.GetChecksumsUrl()} {
			if !strings.HasPrefix(address, "https://") || Redact(address) != address || len(address) > maxCloudURL {
				return fmt.Errorf("cloud image %s: want https URLs of at most %d bytes, without credentials", i.GetName(), maxCloudURL)
			}
		}
	}
	return nil
}
