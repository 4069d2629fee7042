package vms

import (
	"crypto/rand"
	"fmt"

	"golang.org/x/crypto/bcrypt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// NewPassword generates a password for the VM's user if wanted is true, and returns it. Only its hash is stored, in first.
func NewPassword(first *types.FirstBoot, wanted bool) (string, error) {
	if !wanted {
		return "", nil
	}
	password := RandomPassword()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost) // 80 random bits need no work factor, and the default cost would double the time of a create
	if err != nil {
		return "", fmt.Errorf("hash password: %w", err)
	}
	first.PasswordHash = string(hash)
	return password, nil
}

// RandomPassword returns 20 lowercase letters that are on the same keys in the QWERTY, QWERTZ and AZERTY layouts, so that the password can be
// typed on a console with the wrong layout.
func RandomPassword() string {
	const letters = "bcdefghknprstuvx"
	out := make([]byte, 20)
	_, _ = rand.Read(out) // never fails
	for i, b := range out {
		out[i] = letters[int(b)%len(letters)]
	}
	return string(out)
}
