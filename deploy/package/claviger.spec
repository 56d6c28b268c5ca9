# build.sh prepares the files, and defines the macros that this file does not.

# The files are stripped already, and may be for another CPU.
%global __os_install_post %{nil}
%global _build_id_links none
%global _rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
# RHEL 8.0 cannot read zstd.
%global _binary_payload w6.xzdio
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1
%global _buildhost claviger.invalid

Name: claviger
Version: %{built_version}
Release: 1
Summary: Key management service of three or five nodes
License: Apache-2.0
# check-symbols.sh has made sure that this is all. The scripts in the manual need nothing to be installed.
AutoReqProv: no
Requires: glibc >= 2.28, libgcc, procps-ng
Requires(post): systemd

%description
Programs ask Claviger to encrypt and decrypt, and the keys never leave it.
This package holds the node, the command line, the backup program, the plugin
for Kubernetes and the PKCS 11 module. It starts none of them.

Built from commit %{commit}.

%install
cp -a "%{files_folder}/." "%{buildroot}"
mkdir -p "%{buildroot}/etc/claviger-pkcs11"

%post
set -- configure
%include %{scripts_folder}/postinst

%preun
# The number of versions that stay installed.
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scripts_folder}/prerm

%files
%dir /etc/claviger-pkcs11
/usr/bin/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/lib64/pkcs11/*
/usr/share/bash-completion/completions/*
/usr/share/doc/claviger
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man*/*
/usr/share/p11-kit/modules/*
/usr/share/zsh/site-functions/*
