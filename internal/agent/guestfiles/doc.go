// Package guestfiles manages the host files that belong to a guest: its runtime directory, its
// cloud-init seed image, and the console log that is kept after it stops.
//
// A guest's disks belong to package storage. The agent decides when files are created and removed.
package guestfiles
