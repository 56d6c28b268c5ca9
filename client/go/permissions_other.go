// Outside Unix, a file's mode does not say who can read it.

//go:build !unix

package claviger

import "os"

func isAccessibleToOthers(string, os.FileInfo) bool { return false }
