// This file lets the package declare functions that it links by name.
