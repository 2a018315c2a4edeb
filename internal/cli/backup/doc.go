// Package backup implements "argon backup": targets, policies, backups, restores and their jobs.
package backup
