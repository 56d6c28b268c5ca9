// Which modes a file with a secret may have.

//go:build unix

package claviger

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// isAccessibleToOthers lets the group read a file of root or a systemd credential: Kubernetes and systemd hand secrets over that way.
func isAccessibleToOthers(path string, info os.FileInfo) bool {
	folder := os.Getenv("CREDENTIALS_DIRECTORY")
	isCredential := folder != "" && strings.HasPrefix(filepath.Clean(path), filepath.Clean(folder)+"/")
	if stat, ok := info.Sys().(*syscall.Stat_t); isCredential || ok && stat.Uid == 0 {
		return info.Mode()&0o037 != 0
	}
	return info.Mode()&0o077 != 0
}
