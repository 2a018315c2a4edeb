// Package backup holds the engine of backups. Its subpackages implement the repository format (repo), its storage
// (backend, target), retention, and access to the data in a backup (browse, fsreader, export). The jobs that use them
// are in controller/backupjob.
package backup
