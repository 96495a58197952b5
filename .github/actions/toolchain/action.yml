name: Toolchain
description: Installs the Python, Java, Maven, Go and GCC that the tests need, which are newer than Debian's.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/fixtures/brokers/programs/miniredis/go.mod
        cache: false
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      env:
        MAVEN: 3.10.3
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        micromamba create --yes --prefix /opt/toolchain --override-channels --channel conda-forge \
          "python=$(cat .python-version)" pip openjdk=25 gcc=16 gxx=16
        curl --fail --silent --show-error --location \
          "https://archive.apache.org/dist/maven/maven-3/$MAVEN/binaries/apache-maven-$MAVEN-bin.tar.gz" |
          tar --extract --gzip --directory /opt
        printf '%s\n' /opt/toolchain/bin "/opt/apache-maven-$MAVEN/bin" >>"$GITHUB_PATH"
