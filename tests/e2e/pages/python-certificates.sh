# The Python library's page gets a P-256 certificate from an Ed25519 CA.
claviger cert create-ca --out pki/callers

run_page client/python/README.md "If your certificates use Ed25519"

openssl verify -CAfile pki/callers/ca.crt -purpose sslserver -verify_ip 127.0.0.1 new.crt
openssl x509 -in new.crt -noout -pubkey | cmp - <(openssl pkey -in new.key -pubout)
openssl x509 -in new.crt -noout -text | grep P-256
