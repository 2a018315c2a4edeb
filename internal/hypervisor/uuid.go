package hypervisor

import "github.com/google/uuid"

// ParseUUID returns a system UUID in its canonical form. It returns "" if the text is not a UUID, or is one of the
// two values with which SMBIOS says that there is none.
func ParseUUID(text string) string {
	id, err := uuid.Parse(text)
	if err != nil || id == uuid.Nil || id == uuid.Max {
		return ""
	}
	return id.String()
}
